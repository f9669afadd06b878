# Publishes a release when a version tag is pushed: wheel, self-contained executables, SBOM, checksums and image.
# CONTRIBUTING.md describes the procedure.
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
      - name: Check the tag against the version and the changelog
        run: |
          fail() { echo "Error: $1" >&2; exit 1; }
          version=$(sed -n 's/^version = "\(.*\)"/\1/p' pyproject.toml)
          semver=${version/rc/-rc} # Python spells 1.2.3-rc1 as 1.2.3rc1
          [[ $GITHUB_REF_NAME == "v$semver" ]] || fail "tag $GITHUB_REF_NAME does not match version $version in pyproject.toml"
          grep -qxF "version: $semver" deploy/provisioning/ansible/galaxy.yml || fail "the version in galaxy.yml is not $semver"
          [[ $semver == *-rc* ]] || grep -q "^## \[${version//./\\.}\]" CHANGELOG.md || fail "CHANGELOG.md has no section for $version"
          echo "VERSION=$version" >>"$GITHUB_ENV"
      - name: Check that the histories of earlier tags are unchanged
        run: |
          git fetch --quiet --depth 1 origin 'refs/tags/v*:refs/tags/v*'
          for tag in $(git -c versionsort.suffix=-rc tag --list 'v*' --sort version:refname); do
            [[ $tag != "$GITHUB_REF_NAME" ]] || break
            # The filter leaves out added files.
            git diff --exit-code --name-status --no-renames --diff-filter=a "$tag" HEAD -- tests/histories ||
              { echo "Error: the histories above differ from $tag. Restore each with: git checkout $tag -- FILE" >&2; exit 1; }
          done
      - name: Let the tests hang a member's disk with strace, and mount in user namespaces
        run: |
          sudo apt-get update -q
          sudo apt-get install -yq --no-install-recommends strace
          sudo sysctl kernel.yama.ptrace_scope=0 kernel.apparmor_restrict_unprivileged_userns=0
      - run: make verify-pins check test test-replay
      - name: Insert release URLs into the release notes and alerting rules
        run: |
          repo_url="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" tag="$GITHUB_REF_NAME"
          image="ghcr.io/${GITHUB_REPOSITORY,,}:${tag#v}"
          sed -i "s|FILES|$repo_url/releases/download/$tag|g; s|VERSION|$VERSION|g; s|PAGES|$repo_url/blob/$tag|g; s|IMAGE|$image|" deploy/release.md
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
          flags=(--verify-tag --notes-file deploy/release.md)
          [[ $VERSION != *rc* ]] || flags+=(--prerelease)
          gh release create "$GITHUB_REF_NAME" dist/* "${flags[@]}"
