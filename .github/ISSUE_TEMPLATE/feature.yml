name: Feature request
description: Propose a new feature, or a change to an existing one.
labels: [enhancement]
body:
  - type: textarea
    id: problem
    attributes:
      label: Use case
      description: Describe your goal, and the reason why Warren does not meet it today.
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: Proposal
      description: An example of the resource, setting or command helps.
  - type: textarea
    id: alternatives
    attributes:
      label: Alternatives
      description: Your current workaround, or the solution of another broker.
