# Copy this file to .github/workflows/release.yml.
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: write
jobs:
  release:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker run --rm -v "$PWD:/source" -w /source golang:1.26-bookworm sh -c 'git config --global safe.directory "*" && .ci/release'
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file build/dist/BUILD.txt build/dist/*
        env:
          GH_TOKEN: ${{ github.token }}
