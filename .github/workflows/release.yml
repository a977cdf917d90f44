name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  release:
    needs: test
    permissions:
      contents: write
    runs-on: ubuntu-24.04
    # The packages bundle the Python of the system that builds them, which is to be Debian 12.
    container:
      image: python:3.11-bookworm
      volumes:
        - /usr/bin/docker:/usr/bin/docker:ro
        - /usr/libexec/docker:/usr/libexec/docker:ro
        - /usr/bin/gh:/usr/bin/gh:ro
    env: # the checkout belongs to another user than the container's
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v4
      - run: make release TAG="$GITHUB_REF_NAME"
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file dist/release/NOTES.md dist/release/*
        env:
          GH_TOKEN: ${{ github.token }}
