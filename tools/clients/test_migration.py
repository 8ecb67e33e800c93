"""Runs docs/guides/migrate-from-vault.md against a real Vault. With RECORD=1 it writes the transcript anew."""
import os
import re
import socket
import time
import unittest

import hvac

from cluster import ADMIN, CA, DIR, HERE, TOKEN, Process, follower, hizo, run

PAGE = HERE / "../../docs/guides/migrate-from-vault.md"


class Migration(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = "%s:%d" % free.getsockname()
        self.server = self.enterContext(Process("vault", "server", "-dev", "-dev-no-store-token", "-dev-root-token-id=root", "-dev-listen-address=" + address))
        self.server.until(lambda: "Root Token" in self.server.out.read_text())
        self.env = ADMIN | {"VAULT_ADDR": "http://" + address, "VAULT_TOKEN": "root", "HIZO_URL": follower()}
        self.vault = hvac.Client("http://" + address, token="root")

    def shell(self, command):
        return run("bash", "-c", "exec 2>&1; " + command, **self.env)

    def mount(self, path):
        self.vault.sys.enable_secrets_engine("kv", path, options={"version": "2"})
        self.server.until(lambda: "data" in self.vault.adapter.get(f"/v1/{path}/config", raise_exception=False))

    def test_guide(self):
        self.mount("shop")
        self.vault.write_data("shop/data/db", data={"data": {"user": "shop", "password": "s3cret-1", "port": 5432}})
        self.vault.write_data("shop/data/api/payments", data={"data": {"key": "s3cret-key"}})
        self.vault.sys.enable_secrets_engine("pki")
        self.vault.sys.create_or_update_policy("web", 'path "shop/data/db" { capabilities = ["read"] }')
        self.vault.sys.enable_auth_method("approle")
        self.vault.auth.approle.create_or_update_approle("web", token_policies=["web"])
        text = PAGE.read_text()
        (DIR / "agent.yaml").write_text(re.search(r"(?s)```yaml\n(.*?)```", text)[1])

        def transcript(block):
            lines = []
            for command in re.findall(r"(?m)^\$ (.*)", block[1]):
                lines.append("$ " + command)
                if command.endswith("&"):
                    self.enterContext(Process("bash", "-c", command[:-1])).until((DIR / "vault.sock").exists)
                    continue
                if command.startswith("vault kv patch"):  # the import compares whole seconds
                    second = int(time.time())
                    self.server.until(lambda: int(time.time()) > second)
                printed = self.shell(command).replace(str(DIR), "/home/alice")
                lines += [line.rstrip() for line in re.sub(r"\d{4}-\d\d-\d\d [\d:]{8}", "2026-11-23 17:00:00", printed).splitlines()]
            return "\n".join(["```console", *lines, "```"])

        got = re.sub(r"(?s)```console\n(.*?)```", transcript, text)
        if os.environ.get("RECORD"):
            PAGE.write_text(got)
        self.assertEqual(PAGE.read_text(), got)

    def test_what_can_not_be_copied_is_listed(self):
        value = {"large": 2**53, "none": None, "text": "ü\n", "object": {"$base64": "AA=="}}
        self.mount("team/kv")
        for path, data in {"ok": value, "ok/below": value, "closed": value, "deleted": value, "a b": value, "field": {"a b": "c"}, "large": {"a": "x" * 900_000}}.items():
            self.vault.write_data("team/kv/data/" + path, data={"data": data})
        self.vault.delete("team/kv/data/deleted")
        self.vault.sys.enable_secrets_engine("kv", "one")
        self.vault.write_data("one/a", data={"data": "s3cret"})
        self.vault.sys.create_or_update_policy("some", """
            path "team/kv/*" { capabilities = ["read", "list"] }
            path "one/*" { capabilities = ["read", "list"] }
            path "team/kv/data/closed" { capabilities = ["deny"] }""")
        self.env["VAULT_TOKEN"] = self.vault.auth.token.create(policies=["some"])["auth"]["client_token"]

        self.assertRegex(self.shell("hizo secret import --from vault --dry-run"), "skip +list of policies")
        self.assertNotIn("team", hizo("vault list"))
        printed = self.shell("hizo secret import moved team/kv --from vault")
        self.assertEqual(re.findall(r"(?m)^copy +(\S+)", printed), ["moved/ok", "moved/ok/below"])
        self.assertEqual(len(re.findall(r"(?m)^skip ", printed)), 5, printed)
        self.assertEqual(hvac.Client(follower(), token=TOKEN, verify=CA).read("moved/data/ok")["data"]["data"], value)

        hizo("secret set moved/ok text=-", "rotated")
        self.assertRegex(self.shell("hizo secret import moved/ok team/kv/ok --from vault"), r"skip +moved/ok .*newer.*\nsame +moved/ok/below")
        self.assertRegex(self.shell("hizo secret import moved/ok team/kv/ok --from vault --replace"), "copy +moved/ok ")
        self.assertRegex(self.shell("hizo secret import one --from vault"), "copy +one/a +data")
        self.assertIn("does not accept the token", self.shell("! VAULT_TOKEN=wrong hizo secret import --from vault"))
