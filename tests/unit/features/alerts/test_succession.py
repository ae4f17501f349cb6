"""The keys of the receivers' state in the snapshot."""

from gossip.features.alerts.succession import derive_saved_keys


def test_the_keys_are_those_of_released_versions():
    urls = ["https://chat.example/ops", "https://chat.example/shop", "exec:send-sms 123"]
    assert [*derive_saved_keys(urls)] == ["6977eb", "0932ed", "3afe48"]


def test_a_key_does_not_depend_on_registered_secrets(monkeypatch):
    expected = [*derive_saved_keys(["https://chat.example/literal"])]
    monkeypatch.setattr("gossip.core.redaction._registered_secrets", ["chat.example"])  # ${WEBHOOK_HOST}
    assert [*derive_saved_keys(["https://chat.example/expanded"])] == expected
