import unittest

import hvac

from cluster import AGENT, AGENT_LOGS, CA, DIR, TOKEN, agent, dev, follower, hizo, run

JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
TRUST = [f"-Djavax.net.ssl.trustStore={DIR}/trust.p12", "-Djavax.net.ssl.trustStorePassword=changeit"]
# The context application does not exist, and Spring asks for it all the same. If the mount lookup returns a secret's own
# path, Spring Vault 4.1.2 takes its field "data" for the whole secret (KeyValueDelegate). orders is also a folder.
SECRETS = {
    "spring/orders": {"db.password": "s3cret", "kafka.servers[0]": "k0", "data": "d"}, "spring/orders/prod": {"stage": "p"},
    "spring/kv/mail": {"smtp": "m", "data": "d"}, "spring/kv/data/mail": {"relay": "r"},
}
PROPERTIES = {key: value for secret in SECRETS.values() for key, value in secret.items()}


def setUpModule():
    hizo("vault create spring")
    hizo("workload create spring/job")
    hizo("pipeline create spring/job --identity spring/job")
    kv = hvac.Client(follower(), token=TOKEN, verify=CA).secrets.kv.v2
    for secret, value in SECRETS.items():
        kv.create_or_update_secret(secret.removeprefix("spring/"), value, mount_point="spring")
        hizo(f"pipeline env set spring/job hizo://{secret}#*")
    run("keytool", "-importcert", "-noprompt", "-file", CA, "-keystore", "trust.p12", "-storepass", "changeit")


class Spring(unittest.TestCase):
    """Spring Cloud Vault 5.1.0 with Spring Vault 4.1.2 sends no X-Vault-Request header. Without
    fail-fast, it starts without the secrets that it was denied, and logs no warning (observed)."""

    def start(self, url, token="any", fail_fast="true"):
        settings = {"uri": url, "token": token, "fail-fast": fail_fast, "kv.backend": "spring"}
        return run(
            *JAVA, *TRUST, *(f"-Dspring.cloud.vault.{key}={value}" for key, value in settings.items()),
            "-Dspring.application.name=orders", "-Dspring.profiles.active=prod",
            "-Dspring.config.import=vault://,vault://spring/kv/mail,vault://spring/kv/data/mail", "Spring", *PROPERTIES)

    def check(self, printed):
        for key, value in PROPERTIES.items():
            self.assertIn(f"\n{key}={value}\n", printed)
        self.assertRegex(printed, "mounts=.*spring/")

    def test_documented_settings(self):
        self.check(self.start(agent("spring/job", require_request_header=False, denied_as_missing=True)))

    def test_server(self):
        self.check(self.start(follower(), TOKEN))

    def test_agent_logs_why_it_rejects(self):
        url = agent("spring/job")
        self.assertRaises(AssertionError, self.start, url, fail_fast="false")  # getMounts fails
        dev.until(lambda: "Vault client" in AGENT_LOGS[url].read_text())
        self.assertEqual(AGENT_LOGS[url].read_text().count("require_request_header"), 1)


class Driver(unittest.TestCase):
    def test_agent(self):
        """vault-java-driver 6.2.1 reads sys/mounts to discover the engine versions (VaultImpl)."""
        printed = run(*JAVA, "Driver", "ml/db/main", VAULT_ADDR=AGENT, VAULT_TOKEN="any")
        self.assertRegex(printed, r"ml/=2.*\ns3cret$")

    def test_server(self):
        """With a CA file, vault-java-driver 6.2.1 asks Java for a TLSv1.2 context (SslConfig). The
        JVM's trust store works instead, as docs/reference/vault-api.md says."""
        env = {"VAULT_ADDR": follower(), "VAULT_TOKEN": TOKEN}
        self.assertRegex(run(*JAVA, *TRUST, "Driver", "ml/db/main", **env), "\ns3cret$")
        self.assertRaisesRegex(AssertionError, "protocol_version", run, *JAVA, "Driver", "ml/db/main", VAULT_SSL_CERT=CA, **env)
