"""The entry point of the memberflow CLI. The CLI connects only to Temporal, never to etcd."""

from __future__ import annotations

import sys


def main() -> None:
    """Run the command. A restart through `memberflow exec` starts etcd before any slow import."""
    try:
        if sys.argv[1:2] == ["exec"]:
            from memberflow.exec.launch import restart_if_possible

            restart_if_possible(sys.argv[2:])
        from memberflow.cli.main import run_command
    except KeyboardInterrupt:
        sys.exit(130)  # INTERRUPTED, which may not have been imported yet
    run_command()


if __name__ == "__main__":
    main()
