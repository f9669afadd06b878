# Publishes a release when a version tag is pushed: wheel, self-contained executables, SBOM, checksums and image.
# Before the first release, test this workflow with a tag such as v0.1.0-rc1. Record the version and date of every
# release in CHANGELOG.md.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write
  packages: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - run: git clone --quiet --depth 1 --branch "$GITHUB_REF_NAME" "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" .
      - name: Let the tests hang a member's disk with strace
        run: |
          sudo apt-get update -q
          sudo apt-get install -yq --no-install-recommends strace
          sudo sysctl kernel.yama.ptrace_scope=0
      - run: make verify-pins check test test-replay
      - name: Insert release URLs into the release notes and alerting rules
        run: |
          repo_url="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" tag="$GITHUB_REF_NAME"
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
          [[ $tag == "v$version"* ]] || { echo "Error: tag $tag does not match version $version" >&2; exit 1; }
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${tag#v}"
          sed -i "s|FILES|$repo_url/releases/download/$tag|; s|VERSION|$version|; s|PAGES|$repo_url/blob/$tag|g; s|IMAGE|$image|" deploy/release.md
          sed -i "s|runbook_url: |&$repo_url/blob/$tag/|" deploy/prometheus/memberflow.rules.yaml
          echo "IMAGE=$image" >>"$GITHUB_ENV"
      - run: make dist ARCH="x86_64 aarch64"
      - name: Build and push the image
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          docker build --file deploy/Dockerfile --tag "$IMAGE" .
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE"
      - name: Publish the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          [[ $GITHUB_REF_NAME == *-* ]] && prerelease=--prerelease
          gh release create "$GITHUB_REF_NAME" dist/* --verify-tag ${prerelease:-} --notes-file deploy/release.md
