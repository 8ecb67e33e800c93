import json
import sys
import unittest

from cluster import CA, DIR, HERE, PASSWORD, TOKEN, agent, fail_over, follower, hizo, run, share, store


class Vault(unittest.TestCase):
    def test_commands(self):
        self.check_commands("ml", TOKEN)

    def test_commands_of_a_team(self):
        hizo("vault create vision")
        hizo("vault delegate vision")
        hizo("user create lena --password-stdin", PASSWORD)
        hizo("role grant SecurityEngineer lena --vault vision")
        env = {"VAULT_ADDR": follower(), "VAULT_CACERT": CA}
        env["VAULT_TOKEN"] = run("vault", "login", "-token-only", "-method=userpass", "username=lena", "password=-", stdin=PASSWORD, **env)
        self.check_commands("vision", env["VAULT_TOKEN"])
        self.assertNotIn("ml/", run("vault", "secrets", "list", **env))
        self.assertRaisesRegex(AssertionError, "vault not found, or", run, "vault", "kv", "get", "ml/db/main", **env)

    def check_commands(self, vault, token):
        server = follower()
        for command, shows in [
            ("status", "Sealed"), ("token lookup", "SecurityEngineer"), ("token renew", "token_accessor"), ("secrets list", "ml/"),
            ("kv put ml/commands/a x=first", "created_time"), ("kv patch ml/commands/a x=second", "created_time"),
            ("kv get ml/commands/a", "second"), ("kv list ml/", "commands/"), ("kv delete -versions=1 ml/commands/a", "Success"),
            ("kv undelete -versions=1 ml/commands/a", "Success"), ("kv rollback -version=1 ml/commands/a", "created_time"),
            ("kv get -mount=ml commands/a", "first"), ("kv destroy -versions=2 ml/commands/a", "Success"),
            ("kv metadata get ml/commands/a", "true"), ("kv metadata delete ml/commands/a", "Success"),
        ]:
            with self.subTest(command):
                printed = run("vault", *command.replace("ml", vault).split(), VAULT_ADDR=server, VAULT_CACERT=CA, VAULT_TOKEN=token)
                self.assertIn(shows.replace("ml", vault), printed)

    def test_no_other_secret(self):
        """The Vault 2.0.1 CLI looks up -mount as it looks up a secret, and appends its argument to the result."""
        hizo("vault create two")
        share("two")
        for i, path in enumerate(["kv", "kv/db", "db", "leaf", "x/db", "x/data/db", "y/db", "z/data", "z/db"]):
            store(f"two/{path}", {"path": path})
            hizo(f"pipeline env set ml/train TWO_{i}=hizo://two/{path}#path")
        for url in follower(), agent(denied_as_missing=True):
            for command, shows in {
                "kv get -field=path -mount=two/kv db": "^kv/db$", "kv get -field=path two/kv": "^kv$",
                "kv get -mount=two/leaf db": "No value found", "kv get -mount=two/x/data db": "ambiguous",
                "read two/x/data/db": "ambiguous", "kv get -field=path -mount=two x/data/db": "^x/data/db$",
                "kv get -mount=two/y/data db": "ambiguous", "kv get -mount=two/z/data db": "ambiguous",
                "kv get -mount=two/data db": "ambiguous", "kv get -mount=two/data/absent db": "ambiguous",
                "kv get -field=path two/x/data/db": "^x/data/db$", "kv get -field=path -mount=two z/data": "^z/data$",
                "read two/kv/config": "unsupported", "read two/database/creds/ro": "unsupported",
            }.items():
                with self.subTest(command):
                    printed = run("sh", "-c", f"vault {command} 2>&1 || true", VAULT_ADDR=url, VAULT_CACERT=CA, VAULT_TOKEN=TOKEN)
                    self.assertRegex(printed, shows)

    def test_command_line(self):
        worker = ["bash", HERE / "worker.sh"]
        fail_over("cli", worker, [*worker, "job", "cli"])

    def test_agent_with_a_template(self):
        (DIR / "any").write_text("any")
        login = {"role_id_file_path": "any", "secret_id_file_path": "any", "remove_secret_id_file_after_reading": False}
        template = '{{with secret "ml/data/agent"}}{{.Data.data.n}}{{end}}\n'
        (DIR / "agent.json").write_text(json.dumps({
            "auto_auth": {"method": [{"type": "approle", "config": login}]},
            "template": [{"contents": template, "destination": "agent.txt", "command": "cat agent.txt"}],
        }))
        fail_over("agent", [sys.executable, HERE / "worker.py"], ["vault", "agent", "-config=agent.json"])
