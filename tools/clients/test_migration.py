"""Runs docs/guides/migrate-from-vault.md against a real Vault. With RECORD=1 it writes the transcript anew."""
import os
import re
import socket
import time
import unittest

import hvac
import requests

from cluster import ADMIN, CA, DIR, HERE, TOKEN, Process, agent, follower, hizo, run, share, store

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

    def test_clients_get_the_same_or_are_told(self):
        """Compares each read at Vault 2.0.1 with the same read at the server and at the agent. With
        -mount, the CLI appends the path to whichever mount the lookup returns (command/kv_get.go)."""
        paths = ["db", "db/main", "app/config", "config", "data/x", "metadata/y", "a/data/b", "x", "a@b"]
        mounts = {"all/v1": 1, "all/v2": 2, "all/deep/er": 2, "all/metadata": 2, "old": 1, "new": 2, "Upper": 2}
        for mount, version in mounts.items():
            self.mount(mount) if version == 2 else self.vault.sys.enable_secrets_engine("kv", mount)
            for path in paths:
                value = {"name": f"{mount}/{path}", "list[0]": 1.5, "A:B": [None, True], "data": {"a": "ü"}}
                self.vault.write_data(f"{mount}/{'data/' * (version - 1)}{path}", data={"data": value} if version == 2 else value)
        self.vault.write_data("new/data/db", data={"data": {"name": "new/db"}})
        self.vault.write_data("new/config", data={"max_versions": 3})
        rows = re.findall(r"(?m)^(skip|change) +(?:clients of )?(.*?)  +(.*)", self.shell("hizo secret import --from vault"))
        told = {what: " ".join(note for _, other, note in rows if other == what) for _, what, _ in rows}
        for what, note in {
            "old/": "write with version 2", "old/data/x": "at old/data/data/x", "old/config": "at old/data/config",
            "old/x": "old/data/x would get it", "new/": "version numbers differ", "settings of new/": "max_versions",
            "all/v2/": "the mount is all", "all/metadata/": "put metadata/ before", "Upper/db": 'import VAULT "Upper/"',
            "new/a@b": 'import new/PATH "new/a@b"', "all/v2/x": "because of all/v2/data/x",
            "all/v2/a/data/b": "put v2/ before", "all/deep/er/": "pass -mount=all",
        }.items():
            self.assertIn(note, told.get(what, ""), rows)

        store("all/db", {"name": "another secret"})
        hizo("workload create all/job")
        for vault in "old", "new":
            share(vault, "all")
        (DIR / "policy").write_text("".join(
            f'permit (principal == Hizo::Workload::"all/job", action in [Hizo::Action::"inject", Hizo::Action::"list"], resource in Hizo::Vault::"{vault}");'
            for vault in ("all", "old", "new")))
        hizo("policy put all @policy")
        headers, same = {"X-Vault-Request": "true"}, 0
        for url in self.env["HIZO_URL"], agent("all/job"):
            for mount, version in mounts.items():
                for path in paths:
                    api_path = f"/v1/{mount}/{'data/' * (version - 1)}{path}"
                    want = self.vault.adapter.get(api_path)["data"]
                    got = requests.get(url + api_path, headers=headers | {"X-Vault-Token": TOKEN}, verify=CA)
                    # Below a mount with a slash, data/x is rejected only in metadata requests.
                    if f"{mount}/{path}" in told and (version, path) != (2, "data/x") or mount in ("all/metadata", "Upper"):
                        self.assertNotEqual(got.status_code, 200, api_path)
                        continue
                    data, same = got.json().get("data"), same + 1
                    self.assertEqual(*((d if version == 1 else d and d["data"]) for d in (data, want)), api_path)
            for command, shows in {
                "kv get -field=name -mount=all/v2 db": "all/v2/db", "kv get -field=name -mount=all/deep/er db/main": "all/deep/er/db/main",
                "kv get -field=name all/v2/a/data/b": "all/v2/a/data/b", "kv list -mount=all/v2 db": "main",
                "read -field=name old/db": "old/db", "kv get -mount=all/mistyped db": "No value found",
            }.items():
                self.assertIn(shows, self.shell(f"VAULT_ADDR={url} VAULT_CACERT={CA} VAULT_TOKEN={TOKEN} vault {command} || true"))
        self.assertEqual(same, 50)

        for where in "old/x", "old/x new/db":  # neither import reads old/data/x
            self.assertRegex(self.shell(f"hizo secret import {where} --from vault"), "skip +old/x +clients that read old/data/x")
        self.assertRegex(self.shell("hizo secret import upper Upper/ --from vault"), "clients of Upper/ +replace this prefix with upper/")
        self.assertIn("unset VAULT_NAMESPACE", self.shell("VAULT_NAMESPACE=team hizo secret import new --from vault"))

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
