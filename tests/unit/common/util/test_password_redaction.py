"""Passwords are redacted from program output, and nothing else is. The samples come from real programs."""

import pytest

from gossip.common.util import password_redaction
from gossip.common.util.password_redaction import redact_passwords

PROGRAM = ["psql", "postgres://app:s3cret@db/x", "mysql -pglued-1", "redis://:a%21b%21c@10.0.0.7"]


def redact(printed: str, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr("os.environ", {"API_TOKEN": "abcdef"})
    return redact_passwords(printed, PROGRAM)


@pytest.mark.parametrize(
    ("printed", "shown"),
    [
        # Secrets from the program's arguments and environment.
        ("connection to postgres://app:s3cret@db/x failed", "connection to postgres://…@db/x failed"),
        ("s3cret is no password for app", "… is no password for app"),
        ("invalid password a!b!c", "invalid password …"),
        ("abcdef refused", "… refused"),
        ("glued-1 is wrong", "… is wrong"),
        # In settings, commands and URLs.
        ("host=db password=other user=app", "host=db password=… user=app"),
        ("+ PGPASSWORD='a b' psql", "+ PGPASSWORD=… psql"),
        ("+ MYSQL_PWD=other mysql", "+ MYSQL_PWD=… mysql"),
        ("mysql -uroot -pother ping", "mysql -uroot -p… ping"),
        ("redis-cli -p 6379 -a other ping", "redis-cli -p 6379 -a … ping"),
        ("smbclient -U bob%other //db/x", "smbclient -U bob%… //db/x"),
        ("openssl rsa -passin pass:other -in x", "openssl rsa -passin pass:… -in x"),
        ('password: "other" is wrong', 'password: "…" is wrong'),
        ('{"client_secret": "other", "id": 5}', '{"client_secret": "…", "id": 5}'),
        ("Server=db;User Id=bob;Password=other;", "Server=db;User Id=bob;Password=…;"),
        ("app:other@db refuses", "app:…@db refuses"),
        ("curl -u app:other http://h", "curl -u app:… http://h"),
        ("REDISCLI_AUTH=other redis-cli ping", "REDISCLI_AUTH=… redis-cli ping"),
        ("Bearer 0a1b2c3d4e has no access", "Bearer … has no access"),
        ("refused eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOjF9.dozjgNr-4J3", "refused …"),
        ("ghp_9876543210zyxwvutsrq expired", "… expired"),
        # In sentences.
        ("password is sunshine", "password is …"),
        ("Kennwort: Sommer", "Kennwort: …"),
        ("Das Passwort lautet Sommer", "Das Passwort lautet …"),
        ("mot de passe : soleil", "mot de passe : …"),
        ("密码：阳光", "密码：…"),
        ("passphrase: correct horse battery staple", "passphrase: …"),
        ("login failed for user bob with password hunter2", "login failed for user bob with password …"),
        ("login failed for bob with password sunshine.", "login failed for bob with password …"),
        ("password S3cr!t was refused", "password … was refused"),
        ('wrong password "correct horse" for bob', 'wrong password "…" for bob'),
        ("Incorrect API key provided: sk-abc123", "Incorrect API key provided: …"),
        (
            "A temporary password is generated for root@localhost: k3aF!x",
            "A temporary password is generated for root@localhost: …",
        ),
        (
            'missing "=" after "horse" in connection info string',
            'missing "=" after "…" in connection info string',
        ),
        (
            "unknown command 'AUHT', with args beginning with: 'x'",
            "unknown command 'AUHT', with args beginning with: …",
        ),
    ],
)
def test_password_is_redacted(printed: str, shown: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert redact(printed, monkeypatch) == shown


@pytest.mark.parametrize(
    "printed",
    [
        'FATAL:  password authentication failed for user "bob"',
        "connection to server failed: fe_sendauth: no password supplied",
        "ERROR 1045 (28000): Access denied for user 'bob'@'localhost' (using password: YES)",
        "mysql: [Warning] Using a password on the command line interface can be insecure.",
        "AUTH failed: WRONGPASS invalid username-password pair or user is disabled.",
        "bob@10.0.0.7: Permission denied (publickey,password).",
        "fatal: could not read Password for 'http://10.0.0.7': terminal prompts disabled",
        'Load key "/root/.ssh/id_rsa": incorrect passphrase supplied to decrypt private key',
        "Invalid password argument, missing ':' within the first 5 chars",
        "The security token included in the request is invalid.",
        "the server has asked for the client to provide credentials",
        'Error from server (NotFound): secrets "web-tls-2" not found',
        "Wrong username or password: NT_STATUS_LOGON_FAILURE",
        "ORA-01017: invalid username/password; logon denied",
        'value too great for base (error token is "08")',
        "passwd: Authentication token manipulation error",
        "could not read the password: No such file or directory",
        "your password has expired; it must be changed",
        "Das Passwort ist abgelaufen",
        "ops@example.org: mkdir -p /var/x failed",
        "2 volumes are full",
    ],
)
def test_diagnostic_text_is_kept(printed: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert redact(printed, monkeypatch) == printed


def test_a_port_is_no_password() -> None:
    printed = "Could not connect to Redis at 10.0.0.7:6379: Connection refused"
    assert (
        redact_passwords(printed, ["redis-cli", "-h", "10.0.0.7", "-p", "6379", "-a", "hunter2"]) == printed
    )


def test_the_environment_is_scanned_once_for_any_number_of_programs(monkeypatch):
    scanned = []
    monkeypatch.setattr(password_redaction, "redact_secrets", lambda text: scanned.append(text) or text)
    monkeypatch.setenv("SCANNED_ONCE_TOKEN", "abcdef")
    for number in range(200):
        assert redact_passwords("got abcdef", ["hook", str(number)]) == "got …"
    assert sum("SCANNED_ONCE" in text for text in scanned) == 1


def test_a_secret_of_the_program_is_hidden_even_if_a_plain_variable_has_it(monkeypatch):
    monkeypatch.setenv("A", "hunter2abc")
    assert redact_passwords("bad hunter2abc", ["curl", "-H", "Authorization: Bearer hunter2abc"]) == "bad …"


def test_a_password_in_a_python_exception_is_hidden():
    printed = "Command '['redis-cli', '-h', 'db', '-a', 'hunter2']' returned non-zero exit status 1."
    assert redact_passwords(printed, ["check.py"]) == printed.replace("hunter2", "…")


@pytest.mark.parametrize(
    ("printed", "program"),
    [
        ('role "gossipd" does not exist', ["psql", "postgres://gossipd@db/app"]),
        ("production is degraded", ["curl", "http://127.0.0.1/health?env=production"]),
    ],
)
def test_a_part_of_a_url_stays_readable_if_a_plain_variable_has_it(monkeypatch, printed, program):
    monkeypatch.setenv("USER", "gossipd")
    monkeypatch.setenv("APP_ENV", "production")
    assert redact_passwords(printed, program) == printed


def test_a_user_name_in_a_python_exception_is_hidden_only_in_its_url():
    printed = "Command '['psql', 'postgresql://postgres@localhost/shop']' returned non-zero exit status 2."
    assert redact_passwords(printed, ["check.py"]) == printed.replace("postgres@", "…@")
