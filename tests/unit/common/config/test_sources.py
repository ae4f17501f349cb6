"""Several settings files, environment variables, and the origin of each value."""

import os
import socket
from pathlib import Path

import pytest

from gossip.cli.main import main
from gossip.common.addressing.listen import ListenRule
from gossip.common.config.loader import ConfigError, ConfigSource, load_config, load_settings
from gossip.core.redaction import format_setting
from gossip.server.problems.security import find_exposed_keys
from tests.support.config_helpers import error_of

type Capture = pytest.CaptureFixture[str]


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ZONE", "b")
    monkeypatch.setenv("EMPTY", "")
    monkeypatch.delenv("UNSET", raising=False)
    monkeypatch.delenv("HOSTNAME", raising=False)


def write(name: str, text: str) -> str:
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text(text)
    return name


def test_files_merge_by_key_and_lists_are_replaced() -> None:
    first = write("a.toml", 'node = {cluster = "shop", join = ["a:1"]}\nlog.fields = {x = "1"}\ntags.a = "1"')
    second = write("b.toml", 'node.join = ["b:1"]\nlog.fields = {y = "2"}\ntags.b = "2"')
    settings = load_settings([first, second])
    assert (settings.node.cluster, settings.node.join) == ("shop", ("b:1",))
    assert (settings.log.fields, settings.tags) == ({"x": "1", "y": "2"}, {"a": "1", "b": "2"})


def test_a_directory_is_read_in_order_and_listed_again_on_reload() -> None:
    write("d/20.toml", 'node.name = "later"')
    write("d/10.toml", 'node.name = "earlier"\ntags.a = "1"')
    write("d/.#20.toml", "an editor's lock")
    write("d/30.conf", 'node.name = "misnamed"')
    source = ConfigSource(["d"], [], {})
    assert source.loaded.settings.node.name == "later"
    assert source.loaded.warnings == ["d/30.conf is skipped; only *.toml files are read from a directory"]
    os.remove("d/10.toml")
    write("d/40.toml", 'tags.b = "2"')
    assert source().tags == {"b": "2"}
    write("d/50.toml", "node.state = 11")
    with pytest.raises(ConfigError, match=r"d/50\.toml: node\.state = 11"):
        source()


def test_check_config_names_each_origin(capsys: Capture) -> None:
    write("a.toml", 'node = {name = "a", cluster = "shop", state = 3}')
    write("b.toml", 'node = {name = "${ZONE}", state = 0}\nlog.fields.env = "prod"')
    assert main(["--check-config", "-c", "a.toml", "-c", "b.toml", "--tag", "role=db"]) == 0
    assert set(capsys.readouterr().out.splitlines()[1:]) == {
        "settings from a.toml, b.toml",
        "tags.role = db  # --tag",
        "node.name = b  # b.toml with $ZONE, overrides a.toml",
        "node.cluster = shop  # a.toml",
        "node.state = 0  # b.toml, overrides a.toml",
        "log.fields.env = prod  # b.toml",
    }


@pytest.mark.parametrize(
    "args", ["--name a --name b", "--tag a=1 --tag a=2", "--set node.join=a:1 --set node.join=b:1"]
)
def test_a_repeated_option_warns_that_it_discards_a_value(args: str, capsys: Capture) -> None:
    assert main(["--check-config", *args.split()]) == 0
    assert "is repeated, and only the last counts" in "".join(capsys.readouterr())


def test_a_relative_path_means_the_same_in_a_file_and_on_the_command_line() -> None:
    assert load_settings(write("d/a.toml", 'node.data_dir = "x"')).node.data_dir == "x"


@pytest.mark.parametrize(
    ("written", "value", "warning"),
    [
        ("x-${ZONE}-${ZONE}", "x-b-b", ""),
        ("${HOSTNAME}", socket.gethostname(), ""),
        ("${UNSET:-a}${EMPTY:-c}${ZONE:-d}${UNSET:-}", "acb", ""),
        ("${UNSET:-${ZONE}}", "b", ""),
        ("$${ZONE} pa$word $1 $$ $", "${ZONE} pa$word $1 $$ $", ""),
        ("a-$ZONE", "a-$ZONE", "$ZONE is left as it is; for a variable, write ${ZONE}"),
        ("u:$apr1$H6usk.$IGX,v:$2y$05$ABC /${1}", "u:$apr1$H6usk.$IGX,v:$2y$05$ABC /${1}", ""),
        ("$zone$1", "$zone$1", "write ${zone}"),
        ("a$UNSET", "a$UNSET", "write ${UNSET}"),
        ("$HOME/a", "$HOME/a", "write ${HOME}"),
        ("a${EMPTY}", "a", "EMPTY is empty"),
        ("${ZONE:?x}${literal:ZONE}${literal:UNSET:-c}", "bbc", ""),
    ],
)
def test_variables_are_expanded(written: str, value: str, warning: str) -> None:
    loaded = load_config(write("a.toml", f'tags.a = "{written}"\nlog.fields.b = "{written}"'))
    assert (loaded.settings.tags["a"], loaded.settings.log.fields["b"]) == (value, value)
    assert [warning in each for each in loaded.warnings] == ([True, True] if warning else [])


@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ('node.data_dir = "$STATE_DIRECTORY/a"', "write ${STATE_DIRECTORY}"),
        ('checks.a = "http://u:$SESAME@h/"', "$NAME is left as it is"),  # it may be the password itself
        ('node.data_dir = "$HOME/data"\nlog.sinks = ["file:$HOME/log"]', ""),
        ("checks.a = \"exec:sh -c 'test $ZONE'\"", ""),
    ],
)
def test_a_variable_without_braces_warns_unless_something_expands_it(text: str, warning: str) -> None:
    warnings = load_config(write("a.toml", text)).warnings
    assert [warning in each for each in warnings] == ([True] if warning else [])


@pytest.mark.parametrize(("value", "count"), [("$ZONE", 1), ("${ZONE}/a", 1), ("${HOME}/a", 0)])
def test_a_variable_in_an_option_warns(value: str, count: int) -> None:
    warnings = load_config(os.devnull, [f"node.data_dir={value}"]).warnings
    assert ["only in settings files" in each for each in warnings] == [True] * count


@pytest.mark.parametrize(
    "args",
    [
        ["a.toml", "--check-config"],
        ["--check-config", "a.toml"],
        ["--check-config", "conf.d"],
        ["--check-config", "-c", "b.toml", "a.toml"],
        ["b.toml", "-c", "a.toml", "--check-config"],
        ["a.toml", "127.0.0.1", "5001", "0", "--check-config"],
    ],
)
def test_a_settings_file_needs_no_option(args: list[str], capsys: Capture) -> None:
    for name, node in {"a.toml": "wanted", "conf.d/a.toml": "wanted", "b.toml": "overridden"}.items():
        write(name, f'node.name = "{node}"')
    assert main(args) == 0
    assert "node.name = wanted" in capsys.readouterr().out


def test_variables_give_numbers_switches_and_lists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SEEDS", "a:1,b:2")
    text = (
        'node = {state = "${UNSET:-4}", join = ["${SEEDS}", "${UNSET:-}"]}\nhealth.keep_ill = "${UNSET:-on}"'
    )
    settings = load_settings(write("a.toml", text))
    assert (settings.node.state, settings.node.join, settings.health.keep_ill) == (4, ("a:1", "b:2"), True)
    assert '"${ZONE}" (expanded to "b"): expected' in error_of(write("a.toml", 'node.state = "${ZONE}"'))
    assert "UNSET is not set" in error_of(write("a.toml", 'node.state = "${UNSET}"'))
    assert "EMPTY is empty" in error_of(write("a.toml", 'gossip.allow = ["${EMPTY}"]'))


def test_commands_and_arguments_are_not_expanded() -> None:
    command = "sh -c 'echo ${ZONE} $${ZONE}'"
    text = f'hooks.run = ["{command}"]\nchecks.a = "exec:{command}"\nnotify.urls = ["exec:{command}"]'
    settings = load_settings(write("a.toml", text), ["tags.a=${ZONE}"], {"tags.b": ("--tag", "${ZONE}")})
    assert settings.hooks.run == ("sh -c 'echo ${ZONE} ${ZONE}'",)
    assert settings.checks["a"] == settings.notify.urls[0] == "exec:sh -c 'echo ${ZONE} ${ZONE}'"
    assert settings.tags == {"a": "${ZONE}", "b": "${ZONE}"}


def test_a_token_from_the_environment_is_never_shown(
    monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    monkeypatch.setenv("LOG_TOKEN", "tiny-t0k")
    monkeypatch.setattr("gossip.server.problems.security._is_world_searchable", lambda path: True)
    file = write("a.toml", 'log = {spool_dir = "s", sinks = ["https://logs/in/${LOG_TOKEN}"]}')
    os.chmod(file, 0o644)
    settings = load_settings(file)
    assert settings.log.sinks == ("https://logs/in/tiny-t0k",)
    assert not [*find_exposed_keys(settings, [file])]
    assert main(["--check-config", "-c", file]) == 0
    error = error_of(write("a.toml", 'log.sinks = ["ftp://logs/${LOG_TOKEN}"]'))
    assert "tiny-t0k" not in capsys.readouterr().out + format_setting(settings.log.sinks) + error


def test_a_reload_refuses_a_directory_whose_files_are_gone() -> None:
    file = write("d/10.toml", 'gossip.allow = ["127.0.0.0/8"]')
    source = ConfigSource(["d"], [], {})
    os.remove(file)
    with pytest.raises(ConfigError, match=r"found no \*\.toml file"):
        source()


def test_a_list_written_as_one_variable_may_be_empty() -> None:
    settings = load_settings(write("a.toml", 'node.join = "${UNSET:-}"\nnotify.urls = "${EMPTY:-}"'))
    assert (settings.node.join, settings.notify.urls) == ((), ())
    assert "EMPTY is empty" in error_of(write("a.toml", 'gossip.allow = "${EMPTY}"'))


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("log.sinks", "stdout,https://logs/in?ddtags=env:prod,team:db#header=X-Key:a,b"),
        ("notify.urls", "https://chat/send?to=ann,bob,https://other/x"),
    ],
)
def test_a_comma_in_a_url_means_the_same_in_set_and_in_a_file(key: str, value: str) -> None:
    spool = "log.spool_dir=/spool"
    in_file = load_settings(write("a.toml", f'{key} = "{value}"'), [spool])
    assert load_settings(os.devnull, [spool, f"{key}={value}"]) == in_file


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("node.join", ""),
        ("notify.urls", ""),
        ("log.sinks", ""),
        ("log.sinks", "stdout,./a.log"),
        ("log.fields", "env=prod,team=db"),
        ("tls.secret", "new.secret,old.secret"),
        ("tls.mode", "false"),
        ("hooks.run", "member-join,member-leave,user:deploy=/bin/update"),
    ],
)
def test_a_string_means_the_same_in_set_and_in_a_file(key: str, value: str) -> None:
    assert load_settings(write("a.toml", f'{key} = "{value}"')) == load_settings(
        os.devnull, [f"{key}={value}"]
    )


@pytest.mark.parametrize(
    "hooks", [("one", "two"), ("a x", "b y"), ("user=/a x", "member-join,query:load=b y")]
)
def test_set_takes_several_hooks(hooks: tuple[str, ...]) -> None:
    assert load_settings(os.devnull, [f"hooks.run={','.join(hooks)}"]).hooks.run == hooks


def test_a_mistyped_sink_in_set_does_not_become_part_of_a_path() -> None:
    with pytest.raises(ConfigError, match="syslog"):
        load_settings(os.devnull, ["log.sinks=./a.log,syslog"])
    assert len(load_settings(write("a.toml", 'log.sinks = "./a,b.log"')).log.sinks) == 1


def test_the_name_of_an_existing_file_is_not_split() -> None:
    secret = write("a,b", "")
    assert load_settings(write("a.toml", f'tls.secret = "{secret}"')).tls.secret == (secret,)


def test_only_commands_are_left_unexpanded() -> None:
    text = 'notify.urls = "http://chat/${ZONE} exec:send --zone=${ZONE}"\ntags.a = "exec:${ZONE}"'
    settings = load_settings(write("a.toml", text))
    assert settings.notify.urls == ("http://chat/b", "exec:send --zone=${ZONE}")
    assert settings.tags == {"a": "exec:b"}


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('tags.a = "${UNSET}"', "write ${UNSET:-VALUE}, and for a literal ${, write $${"),
        ('node.join = ["${UNSET}:5001"]', "UNSET is not set"),
        ('tags.a = "${ZONE:+x}"', "expected ${NAME} or"),
        ('tags.a = "$ZONE"', "write ${ZONE}"),
        ('tags."${ZONE}" = "1"', "only in values"),
        *(
            (f'{key} = "${{EMPTY}}"', "write ${EMPTY:-}")
            for key in ("tls.cert", "node.cluster", "notify.urls")
        ),
    ],
)
def test_a_variable_that_would_give_a_wrong_value_is_an_error(text: str, error: str) -> None:
    with pytest.raises(ConfigError) as raised:
        load_config(write("a.toml", text))
    assert error in str(raised.value)


@pytest.mark.parametrize("key", ["cert", "key", "ca"])
def test_certificates_imply_require_unless_a_mode_is_given(key: str) -> None:
    file = write("a.toml", f'tls.{key} = "a.pem"')
    assert load_settings(file).tls.mode == "require"
    for mode in ("off", "prefer"):
        assert load_settings(file, [f"tls.mode={mode}"]).tls.mode == mode


def test_a_subdirectory_is_skipped_whatever_its_name() -> None:
    write("d/10.toml", 'tags.a = "1"')
    os.mkdir("d/old.toml")
    assert load_settings(["d"]).tags == {"a": "1"}


def test_a_reload_accepts_an_empty_file_only_if_it_set_nothing_before() -> None:
    file = write("d/10.toml", 'tags.a = "1"')
    write("d/20-local.toml", "")
    os.symlink(os.devnull, "d/30-masked.toml")
    source = ConfigSource(["d"], [], {})
    assert source().tags == source().tags == {"a": "1"}
    write(file, "")
    with pytest.raises(ConfigError, match=r"10\.toml: is empty"):
        source()


@pytest.mark.parametrize(
    ("written", "error"),
    [
        ("${UNSET:?name this host}", "UNSET is not set: name this host"),
        ("${EMPTY:?}", "EMPTY is empty: it is required"),
        ("${EMPTY:-${UNSET:?set one}}", "UNSET is not set: set one"),
    ],
)
def test_a_required_variable_must_have_a_value(written, error):
    assert error_of(write("a.toml", f'node.name = "{written}"')) == f"a.toml: node.name: the variable {error}"


def test_the_variables_of_a_file_share_its_size_limit(monkeypatch):
    monkeypatch.setenv("BIG", "x" * 100_000)
    text = "\n".join(f'tags.{name} = "{"${BIG}" * 30}"' for name in "ab")
    error = error_of(write("a.toml", text))
    assert error.endswith("a.toml: tags.b: the variables of this file expand to more than 4 MiB")


def test_too_many_settings_are_refused_before_they_are_validated():
    text = "\n".join(f"tags.t{number} = []" for number in range(20_001))
    assert "at most 20,000 settings, tags and checks, not 20,001" in error_of(write("a.toml", text))


def test_a_pipe_in_a_directory_is_refused_without_being_opened():
    write("d/10.toml", "")
    os.mkfifo("d/20.toml")
    assert error_of("d") == "d/20.toml: expected a regular file, not a pipe, socket or device"


@pytest.mark.parametrize("key", ["http.listen", "dns.listen"])
@pytest.mark.parametrize(
    ("value", "shown"),
    [
        ("127.0.0.0/8:5101", "= 127.0.0.0/8:5101 (now 127.0.0.1:5101)"),
        (f"{socket.if_indextoname(1)}:5101", "(now 127.0.0.1:5101)"),
        ("2001:db8::/32:5101", "this host has no address in 2001:db8::/32; a node waits"),
        (":5101", "= :5101  #"),
        ("*:5101", "= 0.0.0.0:5101  #"),
    ],
)
def test_a_server_listens_on_a_network_or_an_interface(
    key: str, value: str, shown: str, capsys: Capture
) -> None:
    assert main(["--check-config", "--set", f"{key}={value}"]) == 0
    assert shown in capsys.readouterr().out


@pytest.mark.parametrize("value", ["eth0", "10.0.0.0/16"])
def test_a_server_has_no_default_port(value: str) -> None:
    assert "interface:port, network:port" in error_of(sets=[f"http.listen={value}"])


def test_a_reload_keeps_the_address_of_a_server(monkeypatch: pytest.MonkeyPatch) -> None:
    ips = ["10.0.0.7"]
    monkeypatch.setattr(ListenRule, "matching_ips", lambda rule: ips)
    source = ConfigSource([], ["http.listen=wg0:5101"], {}, ListenRule.find_addresses)
    ips.clear()
    assert source().http.listen == "10.0.0.7:5101"


@pytest.mark.parametrize(
    ("key", "first", "second"),
    [
        ("hooks.run", "/bin/a", "/bin/b"),
        ("log.sinks", "file:/a", "file:/b"),
        ("notify.urls", "https://a.test/t0ken", "https://b.test/"),
    ],
)
def test_a_file_that_discards_hooks_sinks_or_receivers_gets_a_warning(key, first, second) -> None:
    def warnings(items: list[str], *sets: str) -> list[str]:
        write("a.toml", f'node.join = ["a:1"]\n{key} = ["{first}"]')
        write("b.toml", f'node.join = ["b:1"]\n{key} = {items}')
        return [*load_config(["a.toml", "b.toml"], sets).warnings]

    assert warnings([second]) == [f"b.toml: {key} replaces the list of a.toml; to use both, give one list"]
    assert warnings([first, second]) == warnings([]) == warnings([first], f"{key}={second}") == []


@pytest.mark.parametrize(
    ("written", "override", "other"),
    [
        ('node.name = "${UNSET}"', 'node.name="a"', 'node.cluster="a"'),
        ('node.state = "${UNSET:?choose}"', "node.state=3", 'node.name="a"'),
        ('node.join = ["a:1", "${UNSET}"]', 'node.join=["b:1"]', 'node.name="a"'),
        ('tags.zone = "${UNSET}"', 'tags.zone=""', 'tags.role="a"'),
        ('log.fields = {a = "${UNSET}", b = "2"}', 'log.fields.a="1"', 'log.fields.b="1"'),
        ('checks.web = "${UNSET}"', 'checks.web.run="exec:true"', "checks.web.every_s=5"),
        (
            'checks.web = {run = "${UNSET}", every_s = 9}',
            'checks.web.run="exec:true"',
            "checks.web.every_s=5",
        ),
    ],
)
def test_an_unset_variable_is_an_error_only_if_its_value_counts(
    written, override, other, monkeypatch
) -> None:
    shared = write("a.toml", written)
    with pytest.raises(ConfigError, match="UNSET is not set"):
        load_settings(shared, [other])
    with pytest.raises(ConfigError, match="UNSET is not set"):
        load_settings([write("b.toml", override), shared])
    by_option = load_settings(shared, [override])
    assert load_settings([shared, "b.toml"]) == by_option
    monkeypatch.setenv("UNSET", {"checks": "exec:false", "node.j": "c:1"}.get(written[:6], "1"))
    assert load_settings(shared, [override]) == by_option


def test_neither_a_malformed_variable_nor_a_missing_secret_is_excused(monkeypatch) -> None:
    with pytest.raises(ConfigError, match="expected"):
        load_settings(write("a.toml", 'node.name = "${UNSET"'), ["node.name=a"])
    monkeypatch.setenv("GOSSIPD_SECRET_FILE", "other.secret")
    with pytest.raises(ConfigError, match="UNSET is not set"):
        load_settings(write("a.toml", 'tls.secret = "${UNSET}"'))
