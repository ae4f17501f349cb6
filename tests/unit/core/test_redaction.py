"""What redaction leaves of a setting."""

from gossip.core.redaction import SecretUrls, redact_setting


def test_a_receivers_ca_stays_visible_for_doctor():
    url = SecretUrls("https://chat.example.org/hook/Zq7#header=X-Key:Zq7&ca=/etc/ca.pem")
    assert redact_setting(url) == "https://chat.example.org/…#ca=/etc/ca.pem"
    assert (
        redact_setting(SecretUrls("https://chat.example.org/hook?a=1&ca=Zq7")) == "https://chat.example.org/…"
    )
