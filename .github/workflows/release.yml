# Builds and publishes the release of a tag. "Making a release" in CONTRIBUTING.md has the repository's settings.
# Only jobs that run none of the repository's code or its dependencies may write.
# This workflow has never run. `make check-workflows` only lints it.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    # Naming the shell turns on pipefail.
    shell: bash

jobs:
  verify:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: .ci/version "$GITHUB_REF_NAME"
      - name: Require a complete table of checks in the tag's message
        env:
          GH_TOKEN: ${{ github.token }}
        # The checkout can replace an annotated tag by a plain one, so the message comes from the API.
        run: |
          tag=$(gh api "repos/$GITHUB_REPOSITORY/git/ref/tags/$GITHUB_REF_NAME" --jq .object.sha)
          mkdir -p target/release-check
          gh api "repos/$GITHUB_REPOSITORY/git/tags/$tag" --jq .message >target/release-check/checks.md
          make release-check ARGS=--status

  packages:
    needs: verify
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the packages on Debian 12, the oldest system that they support
        run: |
          docker run --rm --volume "$PWD:/source" --workdir /source rust:1.100-bookworm \
            sh -ec 'git config --global --add safe.directory /source; make dist'
          sudo chown --recursive "$USER" target
      - name: Build the image around the same binaries
        run: |
          version=$(.ci/version)
          make image BINARIES=target/dist IMAGE="docent:$version-$ARCH"
          docker run --rm "docent:$version-$ARCH" --version
          docker save "docent:$version-$ARCH" | gzip >"target/packages/docent-image-$version-$ARCH.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: release-${{ matrix.arch }}
          path: target/packages/docent*
          if-no-files-found: error

  clients-and-site:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - run: make dist-clients
      - uses: actions/upload-artifact@v4
        with:
          name: release-clients
          path: target/clients
          if-no-files-found: error
      - uses: actions/download-artifact@v5
        with:
          name: release-amd64
          path: target/packages
      - name: Build the site, with the API that the released binary serves
        run: |
          tar --extract --strip-components=1 --directory target/packages --file target/packages/docent-*-linux-*.tar.gz
          make site DOCENT_BINARY="$PWD/target/packages/bin/docent"
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/site

  publish-files:
    needs: clients-and-site
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: release-*
          merge-multiple: true
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          sha256sum docent* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" docent* SHA256SUMS --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "Docent ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md)."

  publish-image:
    needs: publish-files
    if: vars.IMAGE_REPOSITORY != ''
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      packages: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          pattern: release-*
          merge-multiple: true
      - name: Push both images under one tag
        env:
          IMAGE_REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
          TOKEN: ${{ github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          image=$IMAGE_REPOSITORY:$version
          docker login "${IMAGE_REPOSITORY%%/*}" --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          for arch in amd64 arm64; do
            docker load --input "docent-image-$version-$arch.tar.gz"
            docker tag "docent:$version-$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"

  publish-site:
    needs: publish-files
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      id-token: write
      pages: write
    environment: github-pages
    steps:
      - uses: actions/deploy-pages@v4
