# Publishes the version that a tag names. RELEASING.md describes what the repository needs for that.
name: tag
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
jobs:
  tag:
    runs-on: ubuntu-24.04
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make check-tag TAG="$GITHUB_REF_NAME"
  check:
    needs: tag
    strategy:
      matrix:
        command: [.ci/run, .ci/release site packages publishing]
    uses: ./.github/workflows/check.yaml
    with:
      command: ${{ matrix.command }}
  publish:
    needs: check
    runs-on: ubuntu-24.04
    container: rust:1-bookworm
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to the user of the runner.
      - run: git config --system --add safe.directory '*'
      # The build scripts of dependencies run here, without credentials.
      - run: make release-deps sbom-deps release
      - run: make publish
        env:
          # The registry that belongs to the repository's owner. For another one, use secrets of the repository.
          REGISTRY: ghcr.io/${{ github.repository_owner }}
          REGISTRY_USER: ${{ github.actor }}
          REGISTRY_PASSWORD: ${{ github.token }}
          # Without this secret, the RPM packages are not signed.
          RPM_SIGNING_KEY: ${{ secrets.RPM_SIGNING_KEY }}
      - run: make upload
        env:
          GH_TOKEN: ${{ github.token }}
  # The manual describes the release, so it is published after it.
  site:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deployment.outputs.page_url }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make site
      - uses: actions/upload-pages-artifact@v4
        with:
          path: target/site
      - id: deployment
        uses: actions/deploy-pages@v4
