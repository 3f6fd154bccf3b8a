name: Bug
description: engenho does not do what the manual says
body:
  - type: markdown
    attributes:
      value: >-
        Report a vulnerability privately, as SECURITY.md describes.
        Remove tickets, kubeconfigs, keys and Secrets from anything that you paste.
  - type: textarea
    attributes:
      label: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    attributes:
      label: Steps to reproduce
      description: Commands and manifests. Say whether it also happens with `engenho dev`.
    validations:
      required: true
  - type: textarea
    attributes:
      label: Version, host and cluster
      description: The output of `engenho version`, `engenho doctor` and `engenho status`.
      render: text
    validations:
      required: true
  - type: textarea
    attributes:
      label: Logs
      description: For the service, `journalctl -u engenho` around the time of the failure.
      render: text
