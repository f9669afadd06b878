"""Temporal's variables and profiles: settings without an address, unknown keys, and secrets in place of a path."""

from __future__ import annotations

import base64
import os
import pwd
import sys
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from memberflow.membership.reasons.errors import InvalidConfiguration
from memberflow.settings import describe_missing_address, is_temporal_configured, read_settings, unknown_profile_key


@pytest.fixture(autouse=True)
def default_file(monkeypatch, tmp_path):
    """Unset Temporal's variables, and return the path of the default configuration file, which does not exist yet."""
    for name in list(os.environ):
        if name.startswith("TEMPORAL_"):
            monkeypatch.delenv(name)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "temporalio").mkdir()
    return tmp_path / "temporalio" / "temporal.toml"


@pytest.mark.parametrize(
    ("text", "details"),
    [
        ('[profiles.default]\naddress = "temporal:7233"', "(profiles: none; unknown key `profiles`)"),
        ('[profile.prod]\naddress = "temporal:7233"\n[profile.dev]', "(profiles: dev, prod)"),
        ('[profile.default]\nadress = "temporal:7233"', "(profiles: default; unknown key `adress`)"),
        ('# a comment\n  api_key = "sekret"', "(profiles: none; unknown key `api_key`)"),
        ('[profile.default]\naddress = ""', "(profiles: default)"),
        ("[profile]", "(profiles: none)"),
    ],
)
def test_default_file_without_an_address_is_named_with_its_profiles(default_file, text, details):
    default_file.write_text(text)
    assert not is_temporal_configured()
    assert describe_missing_address().endswith(f": {default_file} {details}")


@pytest.mark.parametrize("text", ["", "\n  # [profile.default]\n\n"])
def test_empty_file_counts_only_if_a_variable_names_it(default_file, monkeypatch, text):
    default_file.write_text(text)
    assert describe_missing_address() == ""
    monkeypatch.setenv("TEMPORAL_CONFIG_FILE", str(default_file))
    assert str(default_file) in describe_missing_address()


@pytest.mark.parametrize("name", ["NAMESPACE", "API_KEY", "TLS", "TLS_CLIENT_KEY_DATA"])
def test_variable_counts_unless_it_is_empty(monkeypatch, name):
    monkeypatch.setenv("TEMPORAL_ADDRESS", "")
    monkeypatch.setenv(f"TEMPORAL_{name}", "")
    assert describe_missing_address() == ""
    monkeypatch.setenv(f"TEMPORAL_{name}", "sekret")
    assert describe_missing_address().endswith(f": TEMPORAL_{name}")


@pytest.mark.parametrize("text", ["", '[profile.production]\naddress = "temporal:7233"'], ids=["none", "another"])
def test_missing_profile_is_explained_like_a_missing_address(default_file, monkeypatch, text):
    default_file.write_text(text)
    monkeypatch.setenv("TEMPORAL_PROFILE", "prod")
    assert not is_temporal_configured()
    assert describe_missing_address().endswith("TEMPORAL_PROFILE; profile 'prod' not found")
    assert ("(profiles: production)" in describe_missing_address()) is bool(text)


@pytest.mark.parametrize(("name", "value"), [("ADDRESS", "temporal:7233"), ("CONFIG_FILE", "/dev/null")])
def test_missing_profile_is_never_ignored(monkeypatch, name, value):
    """Whoever selects a profile after an emergency may have forgotten that this shell still uses the dev server."""
    monkeypatch.setenv("TEMPORAL_PROFILE", "prod")
    monkeypatch.setenv(f"TEMPORAL_{name}", value)
    with pytest.raises(InvalidConfiguration, match="'prod' not found"):
        read_settings()


def test_dev_null_bypasses_all_settings(default_file, monkeypatch):
    default_file.write_text('[profile.default]\naddress = "temporal:7233"')
    monkeypatch.setenv("TEMPORAL_API_KEY", "sekret")
    monkeypatch.setenv("TEMPORAL_TLS_CLIENT_KEY_PATH", "/no/such/caller.key")
    monkeypatch.setenv("TEMPORAL_CONFIG_FILE", "/dev/null")
    assert not is_temporal_configured()
    assert describe_missing_address() == ""


@pytest.mark.parametrize(
    ("line", "key"),
    [
        ('apikey = "sekret"', "apikey"),
        ('tls = { server_ca_path = "unknown field `sekret`, expected" }', "server_ca_path"),
        ('api_key = "sekret"', ""),
    ],
)
def test_unknown_key_is_named_and_not_refused(default_file, line, key):
    default_file.write_text(f'[profile.default]\naddress = "temporal:7233"\n{line}')
    assert unknown_profile_key() == key
    assert read_settings().address == "temporal:7233"


PROFILE = '[profile.default]\naddress = "temporal:7233"'
LINUX_DIRECTORY = ".config"
MACOS_DIRECTORY = "Library/Application Support"


@pytest.fixture
def home(monkeypatch, tmp_path):
    """Return an empty home directory, which is also the current directory. XDG_CONFIG_HOME is unset."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.delenv("XDG_CONFIG_HOME")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def write_profile(directory, text):
    file = directory / "temporalio" / "temporal.toml"
    file.parent.mkdir(parents=True)
    file.write_text(text)
    return file


@pytest.mark.parametrize("text", ["api_key = hunter2", PROFILE], ids=["invalid", "valid"])
def test_macos_file_is_ignored_on_linux(home, text):
    write_profile(home / MACOS_DIRECTORY, text)
    assert not is_temporal_configured()
    assert describe_missing_address() == ""


@pytest.mark.parametrize("value", ["config", "./config", "~/config"])
def test_relative_xdg_config_home_is_ignored_as_by_the_sdk(home, monkeypatch, value):
    monkeypatch.setenv("XDG_CONFIG_HOME", value)
    write_profile(home / LINUX_DIRECTORY, PROFILE)
    assert read_settings().address == "temporal:7233"
    assert is_temporal_configured()


def test_empty_home_variable_falls_back_to_the_user_database(home, monkeypatch):
    """The SDK does the same, whereas Python would expand `~` to the root directory."""
    monkeypatch.setenv("HOME", "")
    monkeypatch.setattr(pwd, "getpwuid", lambda uid: SimpleNamespace(pw_dir=str(home)))
    file = write_profile(home / LINUX_DIRECTORY, "[profile.default]")
    assert str(file) in describe_missing_address()


@pytest.mark.parametrize("directories", [(LINUX_DIRECTORY, MACOS_DIRECTORY), (MACOS_DIRECTORY, LINUX_DIRECTORY)])
def test_profile_in_either_place_counts_on_macos(home, monkeypatch, directories):
    monkeypatch.setattr(sys, "platform", "darwin")
    file = write_profile(home / directories[0], "[profile.prod]")
    write_profile(home / directories[1], "# empty")
    assert describe_missing_address().endswith(f": {file} (profiles: prod)")


@pytest.mark.parametrize("directory", [LINUX_DIRECTORY, MACOS_DIRECTORY])
@pytest.mark.parametrize("text", ["api_key = hunter2", 'profile = "hunter2"', '[profile.default]\ntls = "hunter2"'])
def test_invalid_file_is_named_without_its_lines(home, monkeypatch, directory, text):
    monkeypatch.setattr(sys, "platform", "darwin")
    file = write_profile(home / directory, text)
    problem = describe_missing_address()
    assert str(file) in problem
    assert "TOML parse error at line" in problem
    assert "hunter2" not in problem


@pytest.mark.parametrize("in_profile", [False, True], ids=["variable", "profile"])
@pytest.mark.parametrize("credentials", ["user:hunter2", "https://user:hunter2", "hunter2", "user:a@b/hunter2\n"])
@pytest.mark.parametrize("server", ["host:7233", "host"])
def test_address_with_credentials_is_refused_without_them(default_file, monkeypatch, server, credentials, in_profile):
    if in_profile:
        default_file.write_text(f"[profile.default]\naddress = '''{credentials}@{server}'''")
    else:
        monkeypatch.setenv("TEMPORAL_ADDRESS", f"{credentials}@{server}")
    with pytest.raises(InvalidConfiguration) as caught:
        read_settings()
    assert f"invalid TEMPORAL_ADDRESS '…@{server}': use HOST:PORT" in str(caught.value)
    assert "hunter2" not in str(caught.value)


def test_socket_path_may_contain_an_at_sign(monkeypatch):
    monkeypatch.setenv("TEMPORAL_ADDRESS", "unix:/home/ann@example.com/temporal.sock")
    assert read_settings().address == "unix:/home/ann@example.com/temporal.sock"


def spellings(key):
    """Return the ways to paste a private key: as PEM, without its newlines, as its base64 body, and encoded again."""
    pem = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
    return pem, pem.replace("\n", ""), "".join(pem.splitlines()[1:-1]), base64.b64encode(pem.encode()).decode()


PASTED_KEYS = (*spellings(ed25519.Ed25519PrivateKey.generate()), *spellings(rsa.generate_private_key(65537, 2048)))


@pytest.mark.parametrize("in_profile", [False, True], ids=["variable", "profile"])
@pytest.mark.parametrize("setting", ["client_key_path", "client_cert_path", "server_ca_cert_path"])
def test_unreadable_file_is_named_by_its_setting_only(default_file, monkeypatch, setting, in_profile):
    variable = f"TEMPORAL_TLS_{setting.upper()}"
    for value in ("/no/such//caller.key", "/", *PASTED_KEYS):
        paths = dict.fromkeys(("client_key_path", "client_cert_path", "server_ca_cert_path"), __file__)
        if in_profile:
            paths[setting] = value
        else:
            monkeypatch.setenv(variable, value)
        default_file.write_text("[profile.default.tls]\n" + "".join(f"{k} = '''{v}'''\n" for k, v in paths.items()))
        with pytest.raises(InvalidConfiguration) as caught:
            read_settings()
        message, _, reason = str(caught.value).rpartition(": ")
        assert message == (
            "invalid Temporal configuration (TEMPORAL_* or its TOML file): "
            f"cannot read the file that `{setting}` (or {variable}) names"
        )
        assert reason in ("No such file or directory", "Is a directory", "File name too long")


@pytest.mark.parametrize("token", ["sekret", "sekret" * 100], ids=["short", "longer than a file name"])
def test_profile_that_is_pasted_in_place_of_its_path_is_not_echoed(monkeypatch, token):
    monkeypatch.setenv("TEMPORAL_CONFIG_FILE", f'[profile.default]\napi_key = "{token}"')
    with pytest.raises(InvalidConfiguration, match="TEMPORAL_CONFIG_FILE") as caught:
        is_temporal_configured()
    assert "sekret" not in str(caught.value)


def test_mistyped_profile_file_is_named(monkeypatch):
    monkeypatch.setenv("TEMPORAL_CONFIG_FILE", "/no/such/temporal.toml")
    with pytest.raises(InvalidConfiguration, match=r"TEMPORAL_CONFIG_FILE is set to /no/such/temporal\.toml, but"):
        read_settings()
