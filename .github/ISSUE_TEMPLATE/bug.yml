name: Bug
description: Balsa fails, returns a wrong result, or differs from its documentation.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        This issue will be public. Report a vulnerability privately, as SECURITY.md describes.
        Remove tokens, keys and private data from what you paste. A `balsa://` URL can contain a token.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
      description: Include the whole error message with its code.
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: How can we reproduce it?
      description: The best report is a short program that fails against `npx balsa cluster`.
  - type: textarea
    id: versions
    attributes:
      label: Versions
      description: The output of `node --version` and `npm ls balsa balsa-client better-sqlite3`, and the nodes' operating system.
      render: text
    validations:
      required: true
  - type: textarea
    id: status
    attributes:
      label: Status and logs
      description: The output of `balsa status`, and each node's log from around that time.
      render: text
