# Checks every pull request on the oldest and the newest supported Python.
name: test
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        python: ["3.11", "3.14"]
    env:
      UV_PYTHON: ${{ matrix.python }}
    steps:
      - name: Check out the commit
        run: |
          git init --quiet .
          git fetch --quiet --depth 1 "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" "$GITHUB_SHA"
          git checkout --quiet FETCH_HEAD
      - name: Let the tests hang a member's disk with strace, and mount in user namespaces
        run: |
          sudo apt-get update -q
          sudo apt-get install -yq --no-install-recommends strace
          sudo sysctl kernel.yama.ptrace_scope=0 kernel.apparmor_restrict_unprivileged_userns=0
      - run: make check
      - run: make test
      # This builds other etcd versions with the runner's Go, which downloads the toolchain that their modules require.
      - run: make test-workflows
        env:
          GOTOOLCHAIN: auto
