name: Difference from Kubernetes
description: A manifest, client or add-on behaves differently than on upstream Kubernetes
body:
  - type: markdown
    attributes:
      value: docs/reference/COMPAT.md lists known differences, and docs/reference/LIMITS.md lists missing features.
  - type: textarea
    attributes:
      label: Manifest or request
      description: The smallest one that shows the difference, and the client that sends it.
    validations:
      required: true
  - type: textarea
    attributes:
      label: Result on engenho
      description: Include the output of `engenho version`.
    validations:
      required: true
  - type: textarea
    attributes:
      label: Result on Kubernetes
      description: Include its version, or link to the documentation of the behaviour.
    validations:
      required: true
