name: Proposal
description: Something that you cannot do with Balsa, or cannot find in its documentation.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What are you trying to do?
      description: Describe the task, and what you have tried or read so far.
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: What would help?
      description: For example, the code or command that you would like to write.
