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
    container:
      image: python:3.15-bookworm
      volumes:
        - /usr/bin/docker:/usr/bin/docker:ro
        - /usr/libexec/docker:/usr/libexec/docker:ro
        - /usr/bin/gh:/usr/bin/gh:ro
    env: # the checkout belongs to another user than the container's
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v6
      - uses: docker/setup-qemu-action@v4 # for the images of the other architectures
        continue-on-error: true # only a project with an IMAGE_REGISTRY builds them
        with:
          platforms: arm64,arm
      - run: make release TAG="$GITHUB_REF_NAME"
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file dist/release/NOTES.md dist/release/*
        env:
          GH_TOKEN: ${{ github.token }}

  # A job of its own, so that it can be repeated with the same files. It skips each part that has no destination.
  publish:
    needs: release
    runs-on: ubuntu-24.04 # has buildah and helm
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-python@v6 # so that a release that is public already does not wait for Debian's mirror
        with:
          python-version-file: .python-version
      - run: make setup
      - run: gh release download "$GITHUB_REF_NAME" --dir dist/release
        env:
          GH_TOKEN: ${{ github.token }}
      - run: tools/release --publish dist/release
        env:
          IMAGE_USER: ${{ vars.IMAGE_USER }}
          IMAGE_PASSWORD: ${{ secrets.IMAGE_PASSWORD }}
          CHART_REGISTRY: ${{ vars.CHART_REGISTRY }}
          CHART_USER: ${{ vars.CHART_USER }}
          CHART_PASSWORD: ${{ secrets.CHART_PASSWORD }}
          INDEX_UPLOAD_URL: ${{ vars.INDEX_UPLOAD_URL }}
          INDEX_CHECK_URL: ${{ vars.INDEX_CHECK_URL }}
          INDEX_USER: ${{ vars.INDEX_USER }}
          INDEX_PASSWORD: ${{ secrets.INDEX_PASSWORD }}
