name: Feature request
description: Something that engenho cannot do yet
body:
  - type: textarea
    attributes:
      label: What are you trying to do?
      description: Include the size and kind of your cluster, and what you do today instead.
    validations:
      required: true
  - type: textarea
    attributes:
      label: Proposal
      description: The command, setting or API that you would like, and how other distributions do it.
