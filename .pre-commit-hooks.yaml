# The hook for https://pre-commit.com. See docs/guides/scan.md.
- id: hizo-scan
  name: hizo scan
  description: Rejects a commit whose files contain a secret of the project's pipeline.
  entry: hizo scan
  args: [--] # file names are not flags
  language: system
  require_serial: true # each call is one request to the cluster
