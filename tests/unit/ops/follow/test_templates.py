"""The templates of `gossipd follow`: their output, and that members cannot inject anything into it."""

import json
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from gossip.common.control.rows import ClusterView
from gossip.common.util.program import list_shipped_directory
from gossip.ops.follow.templates import Template, TemplateError, strip_managed_blocks
from tests.support.doc_samples import sample
from tests.support.faulty_disk import fail_to_examine
from tests.support.processes import free_ports
from tests.support.rows import decode_view

PATH = "/usr/sbin:/sbin:/usr/bin:/bin"
HOSTILE = (
    "80; evil",
    "80;} evil {",
    "80\n    server 6.6.6.6:80",
    "80 backup",
    "\uff18\uff10",  # digits, but not ASCII's
    "080",
    "65536",
    "$PORT",
    '"80"',
    "#",
    "",
)
type Render = Callable[..., str]


def member(number: int, name: str | None = None, status: str = "ok", **tags: str) -> dict[str, Any]:
    address = f"10.0.0.{number}:5001"
    return {"address": address, "name": name, "tags": tags, "state": 0, "status": status}


def picture(*rows: dict[str, Any]) -> ClusterView:
    return decode_view({"rows": [member(1, "first"), *rows]})


@pytest.fixture
def render(tmp_path: Path) -> Render:
    """Render the text of a template with these members besides the first."""

    def do(text: str, *rows: dict[str, Any], previous: str = "") -> str:
        (tmp_path / "t.j2").write_text(text)
        return Template(str(tmp_path / "t.j2"), {}).render(picture(*rows), (), previous)

    return do


# Values that members choose.


@pytest.mark.parametrize(
    "value", [each for each in HOSTILE if each not in ("080", "65536", "\uff18\uff10", "")]
)
@pytest.mark.parametrize(
    "expression",
    [
        "m.tags.http",
        "m.tags.http | upper",
        "m.host ~ ':' ~ m.tags.http",
        "'%s' | format(m.tags.http)",
        "'x' | safe ~ m.tags.http",
        "['x' | tojson, m.tags.http] | join",
        "'x' | escape ~ m.tags.http",
    ],
)
def test_a_tag_ends_no_line_or_word(render: Render, expression: str, value: str) -> None:
    text = (
        "upstream x {\n{% for m in members | tagged('http') %}\n  server {{ "
        + expression
        + " }};\n{% endfor %}\n}"
    )
    assert re.fullmatch(r"upstream x {\n  server [\w.:]+;\n}", render(text, member(2, http=value)))


@pytest.mark.parametrize("expression", ["m.tags.http | escape", "[m.host, m.host] | join(' ')"])
def test_unsafe_text_of_the_template_s_own_making_fails(render: Render, expression: str) -> None:
    text = "{% for m in members | tagged('http') %}\n{{ " + expression + " }}\n{% endfor %}"
    with pytest.raises(TemplateError, match=r"t\.j2:2: .* could inject syntax into the output"):
        render(text, member(2, http='"80"'))


def test_one_host_s_name_or_tag_does_not_freeze_the_manual_s_template(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "t.j2").write_text(sample("jinja"))
    template = Template(str(tmp_path / "t.j2"), {})
    odd = member(2, "web;2", role="web", http="80", zone="2nd floor")
    other = member(3, "web-3", role="web", http="80")
    line = "web_2 10.0.0.2:80 2nd_floor\n"
    assert template.render(picture(odd, other), (), "") == line + "web-3 10.0.0.3:80 nowhere\n"
    assert template.render(picture(odd), (), "") == line
    assert re.findall(r"warning: '(.*)' could", capsys.readouterr().err) == ["web;2", "2nd floor"]


def test_explicitly_safe_values_are_written(render: Render) -> None:
    two = member(2, 'a "quoted" name\n', http="80", zone="eu")
    assert render("{{ (members | last).name | tojson }}", two) == '"a \\"quoted\\" name\\n"'
    assert render("{{ 'server a;' | safe }} {{ 1 }} {{ members[1].tags.zone }}", two) == "server a; 1 eu"
    macro = "{% macro server(m) %}server {{ m.address }};{% endmacro %}{{ server(node) | safe }}"
    assert render(macro) == "server 10.0.0.1:5001;"


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("a\n{{ node.tags.http }}", r"t\.j2:2: 'dict object' has no attribute 'http'"),
        (
            "{% for m in members %}{{ m.tags.empty }}{% endfor %}",
            r"t\.j2:1: 'dict object' has no attribute 'empty'",
        ),
        ("a\n{{ nobody }}", r"t\.j2:2: 'nobody' is undefined"),
        ("a\n\n{% if %}", r"t\.j2:3: Expected an expression, got 'end of statement block'"),
        ("{{ node.tags }}", r"t\.j2:1: expected a string or a number, found dict; try `\| tojson`"),
        ("{{ 1 / 0 }}", r"t\.j2:1: division by zero"),
        ("\n{% include 'x' %}", r"t\.j2:2: x was not found in the template's directory"),
    ],
)
def test_a_mistake_names_file_and_line(render: Render, text: str, problem: str) -> None:
    with pytest.raises(TemplateError, match=problem):
        render(text, member(2, empty=""))


def test_a_template_from_windows_is_the_same(tmp_path: Path) -> None:
    text = "{% include 'other.j2' %}\nserver {{ node.address }};\n"
    (tmp_path / "t.j2").write_bytes(b"\xef\xbb\xbf" + text.replace("\n", "\r\n").encode())
    (tmp_path / "other.j2").write_text("# größe\n", "utf-8-sig")
    written = Template(str(tmp_path / "t.j2"), {}).render(picture(), (), "")
    assert written == "# größe\nserver 10.0.0.1:5001;\n"


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"# gr\xf6\xdfe\n", "expected uncompressed text in UTF-8, but line 1 is not"),
        (b"x" * (1 << 20) + b"y", "longer than 1 MiB"),
        (b"{% if a %}{% endif %}" * 1001, "2002 tags; expected at most 2000"),
    ],
)
def test_a_template_that_cannot_be_read_is_named(data: bytes, problem: str, tmp_path: Path) -> None:
    (tmp_path / "t.j2").write_bytes(data)
    with pytest.raises(TemplateError, match=rf"/t\.j2: {problem}"):
        Template(str(tmp_path / "t.j2"), {}).check()


def test_members_are_chosen_by_tags_and_ports(render: Render) -> None:
    rows = (
        member(10, "web-10", role="web", http="80"),
        member(9, "web-9", role="web", http="8080", canary="1"),
        member(3, "db", role="db"),
        member(4, "gone", "dead", role="web", http="80"),
        member(5, "slow", "suspect", role="web"),
    )
    chosen = "members | tagged(role='web') | at_port('http')"
    web = "{% for m in " + chosen + " %}{{ m.name }}={{ m.address }},{{ m.port }}\n{% endfor %}"
    assert render(web, *rows) == "web-9=10.0.0.9:8080,8080\nweb-10=10.0.0.10:80,80\n"
    assert (
        render("{{ members | tagged('canary', 'role=web') | map(attribute='name') | join }}", *rows)
        == "web-9"
    )
    assert render("{{ members | map(attribute='name') | join(',') }}", *rows) == "first,db,slow,web-9,web-10"
    assert render("{{ members | tagged('role=') | map(attribute='name') | join }}", *rows) == "first"
    assert render("{{ (members | last).name }} x", member(99)) == "10.0.0.99:5001 x"
    assert render("{% for m in dead %}{{ m.name }} {{ m.health }}{% endfor %}", *rows) == "gone dead"


def test_unusable_members_are_omitted_unless_none_would_remain(render: Render) -> None:
    far = member(2, "far", role="web") | {"usable": False}
    shaky = member(3, "shaky", role="db") | {"usable": False}
    names = "{{ %s | map(attribute='name') | join(',') }}"
    for chosen, found in (
        ("members", "first,web"),
        ("members | tagged('role=web')", "web"),
        ("members | tagged('role=db')", "shaky"),
    ):
        assert render(names % chosen, far, shaky, member(4, "web", role="web")) == found


def test_the_template_of_the_documentation_works(render: Render) -> None:
    rows = member(2, "web-02", role="web", http="80", zone="eu"), member(3, "web-03", role="web", http="81")
    assert render(sample("jinja"), *rows) == "web-02 10.0.0.2:80 eu\nweb-03 10.0.0.3:81 nowhere\n"


def test_no_two_members_have_one_hostname(render: Render) -> None:
    rows = (
        member(2, "Web"),
        member(3, "web"),
        member(4, "node-10-0-0-2-5001"),
        member(5, "a b"),
        member(6, "a.b"),
        member(7),
        member(8, "DB-1"),
        {**member(9), "address": "[::1]:5001"},
        {**member(9), "address": "[1::]:5001"},
    )
    names = render("{{ members | map(attribute='hostname') | join(',') }}", *rows).split(",")
    spare = [f"node-10-0-0-{number}-5001" for number in range(2, 8)]
    assert names == ["first", *spare, "db-1", "node---1-5001", "node-1---5001"]


# The bundled templates. A malicious member is omitted without affecting the others.

GOOD = (member(2, "web-02", role="web", http="8002", metrics="9102"), member(3, "db", metrics="9103"))
BAD = tuple(member(20 + n, f"evil{n}", role="web", http=each, metrics=each) for n, each in enumerate(HOSTILE))
NAMED = tuple(
    member(50 + n, name, http="1", metrics="1") for n, name in enumerate(("first", "x;\n}", "localhost", ""))
)


def write(path: Path, template: str, *rows: dict[str, Any], **variables: str) -> str:
    text = Template(template, variables).render(picture(*rows), (), "")
    path.write_text(text)
    return text


def run(*command: object) -> None:
    ended = subprocess.run([str(each) for each in command], capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0, ended.stdout + ended.stderr


def needs(program: str, package: str) -> Any:
    missing = shutil.which(program, path=PATH) is None
    return pytest.mark.skipif(missing, reason=f"{program} is missing; on Debian: apt-get install {package}")


def test_there_are_templates_for_the_usual_programs() -> None:
    assert list(list_shipped_directory("templates")) == [
        "envoy",
        "haproxy",
        "hosts",
        "nginx",
        "prometheus",
        "ssh_config",
    ]
    for name, path in list_shipped_directory("templates").items():
        assert path.read_text().startswith(f"{{#- {name}: "), "say first what it is"


@needs("nginx", "nginx-light")
@pytest.mark.parametrize("rows", [(), GOOD, GOOD + BAD, GOOD + BAD + NAMED])
def test_nginx_takes_its_upstream(rows: tuple[dict[str, Any], ...], tmp_path: Path) -> None:
    text = write(tmp_path / "members.conf", "nginx", *rows, name="web")
    servers = [line.split()[1] for line in text.splitlines() if line.startswith("    server ")]
    named = [f"10.0.0.{number}:1;" for number in range(50, 54)] if NAMED[0] in rows else []
    assert servers == (["10.0.0.2:8002;", *named] if rows else ["127.0.0.1:1"])
    assert text.count("\n") == 2 + len(servers)
    conf = tmp_path / "nginx.conf"
    server = f"server {{ listen 127.0.0.1:{free_ports(1)[0]}; location / {{ proxy_pass http://web; }} }}"
    kinds = ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")
    temporary = " ".join(f"{kind}_temp_path {tmp_path}/t;" for kind in kinds)
    conf.write_text(
        f"pid {tmp_path}/pid; error_log stderr; events {{}}\n"
        f"http {{ access_log off; {temporary} include {tmp_path}/members.conf; {server} }}\n"
    )
    run(shutil.which("nginx", path=PATH), "-t", "-p", tmp_path, "-c", conf)


@needs("haproxy", "haproxy")
@pytest.mark.parametrize("rows", [(), GOOD + BAD + NAMED])
def test_haproxy_takes_its_back_end(rows: tuple[dict[str, Any], ...], tmp_path: Path) -> None:
    text = write(tmp_path / "members.cfg", "haproxy", *rows)
    assert text.count("\n    server ") == (1 + len(NAMED) if rows else 0)
    assert "evil" not in text
    main = tmp_path / "haproxy.cfg"
    times = "\n".join(f"    timeout {kind} 1s" for kind in ("connect", "client", "server"))
    main.write_text(
        f"defaults\n    mode http\n{times}\nfrontend f\n    bind 127.0.0.1:1\n    default_backend gossip\n"
    )
    run(shutil.which("haproxy", path=PATH), "-c", "-f", main, "-f", tmp_path / "members.cfg")


@needs("promtool", "prometheus")
def test_prometheus_takes_its_targets(tmp_path: Path) -> None:
    groups = json.loads(write(tmp_path / "members.json", "prometheus", *GOOD, *BAD, *NAMED))
    assert [group["targets"] for group in groups[:2]] == [["10.0.0.2:9102"], ["10.0.0.3:9103"]]
    assert len(groups) == 2 + len(NAMED)
    assert groups[0]["labels"] == {
        "__meta_gossipd_address": "10.0.0.2:5001",
        "__meta_gossipd_name": "web-02",
        "__meta_gossipd_state": "0",
        "__meta_gossipd_status": "ok",
        "__meta_gossipd_health": "healthy",
        "__meta_gossipd_tag_http": "8002",
        "__meta_gossipd_tag_metrics": "9102",
        "__meta_gossipd_tag_role": "web",
    }
    conf = tmp_path / "prometheus.yml"
    jobs = [{"job_name": "members", "file_sd_configs": [{"files": [str(tmp_path / "members.json")]}]}]
    conf.write_text(json.dumps({"scrape_configs": jobs}))
    run("promtool", "check", "config", conf)


def test_envoy_gets_endpoints(tmp_path: Path) -> None:
    for rows in ((), GOOD + BAD):
        (found,) = json.loads(write(tmp_path / "eds.json", "envoy", *rows, name='a"b'))["resources"]
        assert found["cluster_name"] == 'a"b'
        (group,) = found["endpoints"]
        sockets = [each["endpoint"]["address"]["socket_address"] for each in group["lb_endpoints"]]
        assert sockets == ([{"address": "10.0.0.2", "port_value": 8002}] if rows else [])


@pytest.mark.parametrize(
    ("text", "others"),
    [
        ("a\n# gossipd: begin\nx\n# gossipd: end\nb\n", "a\nb\n"),
        ("a\r\n# gossipd: begin\r\nx\r\n# gossipd: end\r\nb\r\n", "a\r\nb\r\n"),
        ("# gossipd: begin\n# gossipd: begin\n# gossipd: end", ""),
        ("# gossipd: end\n# gossipd: begin\nx", "# gossipd: end\n# gossipd: begin\nx"),
        ("a\n" + "# gossipd: begin\n" * 100_000, "a\n" + "# gossipd: begin\n" * 100_000),
    ],
    ids=["usual", "of Windows", "two begins", "no end", "many begins"],
)
def test_only_complete_managed_blocks_are_stripped(text: str, others: str) -> None:
    assert strip_managed_blocks(text) == others


def test_hosts_keeps_hosts_that_are_out_of_service_and_qualified_names():
    out = {"usable": False, "ill": "a reason"}
    rows = member(2, "db.eu.example.org") | out, member(3, "web") | out | {"drained": ""}
    *_, database, web = sorted(Template("hosts", {}).render(picture(*rows), (), "").splitlines())
    assert database.split()[:2] == ["10.0.0.2", "db.eu.example.org.node.gossip"]
    assert web == "10.0.0.3 web.node.gossip"


def test_hosts_keeps_the_other_lines_and_gives_nobody_another_name() -> None:
    hosts = Template("hosts", {})
    before = "127.0.0.1 localhost\n# a comment"
    once = hosts.render(picture(*NAMED), (), before)
    assert once == (
        f"{before}\n# gossipd: begin\n"
        "10.0.0.1 node-10-0-0-1-5001.node.gossip\n"
        "10.0.0.50 node-10-0-0-50-5001.node.gossip\n"
        "10.0.0.51 node-10-0-0-51-5001.node.gossip\n"
        "10.0.0.52 localhost.node.gossip\n"
        "10.0.0.53 node-10-0-0-53-5001.node.gossip\n"
        "# gossipd: end\n"
    )
    assert hosts.render(picture(*NAMED), (), once) == once
    assert hosts.render(picture(), (), f"{once}9.9.9.9 later\n").splitlines()[:3] == [
        *before.split("\n"),
        "9.9.9.9 later",
    ]


def test_ssh_config_matches_names_as_typed_and_has_no_jump_loop() -> None:
    members = [{**row, "name": name} for row, name in zip(NAMED, ("Web-1", "lan", "*"), strict=False)]
    said = Template("ssh_config", {"jump": "ada@lan:2222"}).render(picture(*members), (), "")
    hosts = [" ".join(block.split()) for block in said.split("Host ")[1:]]
    assert hosts == [
        "first HostName 10.0.0.1 ProxyJump ada@lan:2222",
        "Web-1 web-1 HostName 10.0.0.50 ProxyJump ada@lan:2222",
        "lan HostName 10.0.0.51",
        "node-10-0-0-52-5001 HostName 10.0.0.52 ProxyJump ada@lan:2222",
    ]


def test_rendering_stops_when_the_output_exceeds_64_mib(render: Render) -> None:
    full = "{% for _ in range(65536) %}" + "é" * 512 + "{% endfor %}"
    assert len(render(full).encode()) == 64 << 20
    with pytest.raises(TemplateError, match=r"t\.j2: the output exceeds 64 MiB"):
        render(full + "x{{ never_reached }}")


def test_an_optional_include_that_cannot_be_examined_is_not_left_out(tmp_path: Path) -> None:
    (tmp_path / "main.j2").write_text('{% include "rules.j2" ignore missing %}')
    with fail_to_examine(tmp_path / "rules.j2"), pytest.raises(TemplateError, match="Input/output"):
        Template(str(tmp_path / "main.j2"), {}).render(picture(), [], "")
