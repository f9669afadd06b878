"""Runs the Ansible module without Ansible."""

from __future__ import annotations

import importlib.util
import sys
from unittest.mock import Mock

import pytest

from support.repository import ROOT

MODULE = ROOT / "deploy/provisioning/ansible/plugins/modules/member.py"


def run_ansible_module(harness, monkeypatch, *, check_mode=False, ends_with="fail_json", **params):
    """Run the module with the real CLI and a stand-in for Ansible, check how it ends, and return its report."""

    def run_command(args):
        result = harness.run(*args[1:])
        return result.code, result.stdout, result.stderr

    module = Mock(check_mode=check_mode, run_command=run_command)
    module.fail_json.side_effect = module.exit_json.side_effect = SystemExit
    monkeypatch.setitem(sys.modules, "ansible.module_utils.basic", Mock(AnsibleModule=Mock(return_value=module)))
    spec = importlib.util.spec_from_file_location("member", MODULE)
    spec.loader.exec_module(member := importlib.util.module_from_spec(spec))
    module.params = {key: option.get("default") for key, option in member.ARGUMENT_SPEC.items()} | params
    with pytest.raises(SystemExit):
        member.main()
    assert getattr(module, ends_with).called, module.mock_calls
    return str(module.mock_calls)
