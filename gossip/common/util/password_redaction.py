"""Best-effort removal of passwords and tokens from a program's output, before it is logged or sent in an
alert.

Two methods are combined. Patterns recognise secrets by their context, such as `password=...` in several
languages, or by their format. The same patterns find the secrets in the program's arguments and in this
process's environment, and those are then removed wherever they occur in the output.
"""

import os
import re
from collections.abc import Sequence
from functools import lru_cache
from urllib.parse import unquote

from gossip.core.redaction import redact_secrets

_PASSWORD = (
    r"(?:pas+w(?:or[dt]|d)|pass(?:phrase|code)|identified by|kennwort|mot de passe|contraseña|senha|lösenord"
    r"|wachtwoord|passord|adgangskode|salasana|hasło|heslo|jelszó|parol[aă]|şifre|пароль|κωδικός|パスワード"
    r"|密[码碼]|口令|암호|비밀번호)"
)
_KEY = r"(?:api[ _-]?key|access[ _-]key|(?<!error )(?<!unexpected )token)"
_SECRET = rf"(?:{_PASSWORD}|{_KEY}|secret|credentials?|authorization|cookie|[_-](?:auth|key|pass|pwd))"
_IS = (
    r"(?:[:：是は]|(?<!\w)(?:is|was|ist|war|lautet|est|es|(?:(?:is|was|has been) )?(?:set|changed) to)(?!\w))"
)
# Words that describe a password, as in "password is wrong". Any other word there may be the password.
_NOT_STATUS_WORD = (
    r"(?!(?:yes|no|not|none|null|ok|to|too|in|for|from|on|of|the|an?|and|or|at|by|as|with|about|now|out|already"
    r"|(?:in)?correct|(?:in)?valid|wrong|missing|empty|blank|weak|short|long|(?:un)?set|unknown|(?:un)?available"
    r"|inactive|insecure|necessary|found|\w+ed|auth\w*|login|prompts?|file|hash\w*|policy|protection|encryption"
    r"|manager|source|service|server|error|access|permission|operation|can\w*|could|unable|(?-i:[A-Z]+_[A-Z_]+)"
    r"|ja|nein|nicht|zu|für|falsch|leer|ungültig|inaktiv|abgelaufen|erforderlich"
    r"|oui|non|trop|pour|vide|invalide|expirée?|requise?|sí|demasiado|para|vacía|incorrecta|inválida|caducada"
    r")(?!\w))"
)
_VALUE = r"""(?:(?<=")[^"]+|(?<=')[^']+|(?:(?:basic|bearer)\s+)?[^\s"',;)]+)"""
# Such as hunter2, S3cr!t or sEcret.
_PASSWORD_LIKE = r"""(?=[^\s"',;)]*(?:\d|[!#$%^&*?~]\w|[a-z][A-Z]))[^\s"',;)(<[{]{4,}"""
_PROGRAM = r"^\w*passwd: \S+ "  # a tool such as chpasswd prefixes its messages with its name
_CLIENTS = r"mysql|maria|mongo|sshpass|docker\s+login|check_mysql|check_pgsql"
_PATTERNS = (  # group 1 is kept, and the rest of the match is the secret; compiled on first use
    rf"""(?i)((?<![\w-])(?:(?:pass|pwd)(?==[^/])|[\w-]{{0,40}}{_SECRET})["']?\s*=\s*["']?){_VALUE}""",
    r"(?i)((?<!\w)passphrase\s*(?::|is)\s+)(?!no |not |can)(?:[a-z]+[ -]){2,}[a-z]+",
    rf"""(?i)((?<![\w-])(?!{_PROGRAM})[\w-]{{0,40}}{_SECRET}["']?\s*{_IS}\s*["']?){_NOT_STATUS_WORD}{_VALUE}""",
    rf"""(?i)((?<![\w-]){_PASSWORD}\s+["'])[^"']+""",
    rf"((?i:(?<![\w-])(?:{_PASSWORD}|{_KEY})\s+)){_PASSWORD_LIKE}",
    rf"""((?i:(?<![\w-])(?:{_PASSWORD}|{_KEY}))\s[^:"']{{1,60}}:\s+){_PASSWORD_LIKE}""",
    rf"(?i)((?<!\w)(?:with|using|used|tried|mit|avec|con)\s+(?:\w+\s+)?{_PASSWORD}\s+){_NOT_STATUS_WORD}{_VALUE}",
    rf"""(?i)((?<!\w)(?:temporary|initial|default)\s(?:\w+\s)?{_PASSWORD}\s[^:"']{{1,60}}:\s+){_NOT_STATUS_WORD}\S+""",
    r"((?<![\w/.-])[\w.+-]{1,40}:)[^\s/]{1,200}(?=@[\w\[])",
    r"(?i)((?<!\w)bearer\s+)(?=\S*\d)[\w.~+/=-]{8,}",
    # Tokens with a known prefix: JWT, GitHub, GitLab, Slack and AWS.
    r"((?<!\w))(?:eyJ[\w-]{8,}\.|gh[oprsu]_|github_pat_|glpat-|xox[abeprs]-|AKIA(?=[A-Z0-9]{12}))[\w.-]{8,}",
    # PostgreSQL and Redis quote input that they cannot parse, which may be part of a password.
    r"""(missing "=" after ")[^"]+""",
    r"(with args beginning with: ).+",
    # Password options of command-line clients.
    r"((?<!\S)(?:-u|--user)[\s=]?[^\s:]+:)(?!\d+\b)\S+",
    r"((?<!\S)(?:-U|--user)[\s=]?[^\s%]+%)\S+",
    r"((?<!\S)-pass(?:in|out)?\s+(?:pass:)?)(?!(?:file|env|fd|stdin)\b)\S+",
    rf"(\b(?:{_CLIENTS})[^|;&]{{0,200}}?\s-p\s?)[^\s-]\S*",
    r"(\bredis-cli[^|;&]{0,200}?\s(?:-a|(?i:auth))\s+)\S+",
    r"(\bldap\w+[^|;&]{0,200}?\s-w\s?)[^\s-]\S*",
)
_ATTACHED_PASSWORD_OPTION = re.compile(r"(?<!\S)-p(?=\S)")  # as in `mysql -pSECRET`
_TOKEN = re.compile(r"""[^\s"'=:@/?&,;]{4,}""")
_READ_CHARS = 1000


def redact_passwords(printed: str, program: Sequence[str], *, chars_max: int = _READ_CHARS) -> str:
    """Return the first `chars_max` characters of `printed`, with each recognised secret replaced by `…`.

    `program` is the command line that produced the output. Secrets in unknown formats are not removed.
    """
    printed = printed[:chars_max]
    environment = "\n".join(f"{name}={value}" for name, value in os.environ.items())
    command = "\n".join(program)
    secret_in_variables, plain_in_variables = _classify_environment(environment)
    secret_in_program, plain_in_program = _classify_tokens(command)
    # A URL's user name or query is often an ordinary word, such as the value of USER. A password is not.
    secrets = (secret_in_variables | secret_in_program) - plain_in_variables - plain_in_program
    secrets |= _find_passwords(command)
    if "', '" in printed:  # a command in a Python exception: ['redis-cli', '-a', 'hunter2']
        secrets |= _find_passwords(printed.replace("', '", " ").replace("']", " "))
    for secret in sorted({*secrets, *map(unquote, secrets)}, key=len, reverse=True):
        printed = printed.replace(secret, "…")
    return _redact_patterns(printed)


def _classify_tokens(given: str) -> tuple[set[str], set[str]]:
    """Return the tokens that redaction removes from `given`, and those that it leaves."""
    given = _ATTACHED_PASSWORD_OPTION.sub("-p ", given)
    plain = {*_TOKEN.findall(_redact_patterns(given))}
    return {*_TOKEN.findall(given)} - plain, plain


def _find_passwords(given: str) -> set[str]:
    """Return the tokens of `given` that `_PATTERNS` remove, which excludes the mere parts of a URL."""
    given = _ATTACHED_PASSWORD_OPTION.sub("-p ", given)
    return {*_TOKEN.findall(given)} - {*_TOKEN.findall(_redact_by_context(given))}


# The environment is long, and the same for all programs. A cache for each program would overflow on a host
# with many hooks and health checks.
_classify_environment = lru_cache(maxsize=1)(_classify_tokens)


def _redact_patterns(text: str) -> str:
    """Replace the secrets in URLs, and everything that `_PATTERNS` match, by `…`."""
    return _redact_by_context(redact_secrets(text))


def _redact_by_context(text: str) -> str:
    for pattern in _PATTERNS:
        text = re.sub(pattern, r"\1…", text)
    return text
