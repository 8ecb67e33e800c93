import base64
import json
import os
import socket
import sys
import time
import unittest

import hvac
import requests
from hvac.exceptions import Forbidden, InvalidPath, InvalidRequest

from cluster import AGENT, AGENT_LOGS, CA, DIR, HERE, NODES, PASSWORD, TOKEN, agent, dev, fail_over, follower, hizo, leader, run, share, store

VALUE = {"text": "ü<\n", "digits": "5", "large.number": 2**62 + 1, "none": None, "empty": "", "PATH": {"a": [True, 1.5]}}


def read(kv, path, version=None, vault="secret"):
    return kv.read_secret_version(path, version, vault, raise_on_deleted_version=False)["data"]


def setUpModule():
    hizo("vault create secret")  # hvac's default mount


class AtServer(unittest.TestCase):
    def setUp(self):
        self.client = hvac.Client(follower(), verify=CA)
        self.engineer = hvac.Client(self.client.url, token=TOKEN, verify=CA)
        self.kv = self.engineer.secrets.kv.v2

    def test_sys(self):
        system = self.client.sys
        self.assertTrue(system.is_initialized())
        self.assertFalse(system.is_sealed())
        self.assertRegex(system.read_seal_status()["version"], r"^\d+\.\d+\.\d+")
        self.assertIn(system.read_leader_status()["leader_address"], NODES)
        self.assertFalse(system.read_health_status(method="GET", standby_ok=True)["sealed"])
        self.assertEqual(hvac.Client(NODES[leader()], verify=CA).sys.read_health_status().status_code, 200)
        self.assertEqual(self.engineer.sys.list_mounted_secrets_engines()["data"]["ml/"]["options"], {"version": "2"})

    def test_userpass_and_token(self):
        auth = self.client.auth
        self.assertRaises(InvalidRequest, auth.userpass.login, "nobody", "wrong")
        self.assertIn("SecurityEngineer", auth.userpass.login("alice", PASSWORD)["auth"]["policies"])
        self.assertTrue(self.client.is_authenticated())
        self.assertGreater(auth.token.lookup_self()["data"]["ttl"], 0)
        self.assertEqual(auth.token.renew_self("1h")["auth"]["client_token"], self.client.token)
        auth.token.revoke_self()
        self.assertFalse(self.client.is_authenticated())

    def test_approle_gets_no_value(self):
        secret_id = hizo("workload secret-id ml/train --uses 2")
        for _ in range(2):
            self.assertEqual(self.client.auth.approle.login("ml/train", secret_id)["auth"]["policies"], ["workload"])
        self.assertRaises(InvalidRequest, self.client.auth.approle.login, "ml/train", secret_id)
        self.assertRaisesRegex(Forbidden, "hizo agent", read, self.client.secrets.kv.v2, "db/main", vault="ml")

    def test_jwt_and_kubernetes(self):
        def encode(data):
            return base64.urlsafe_b64encode(data).rstrip(b"=").decode()

        run("openssl", "genrsa", "-out", "issuer.key", "2048")
        modulus = bytes.fromhex(run("openssl", "rsa", "-in", "issuer.key", "-noout", "-modulus").split("=")[1])
        (DIR / "jwks").write_text(json.dumps({"keys": [{"kty": "RSA", "kid": "k", "e": "AQAB", "n": encode(modulus)}]}))
        hizo("auth issuer put ci --url https://ci.example --keys jwks --audience hizo")
        hizo("auth binding put ml/ci --issuer ci --workload ml/train --match sub=job")
        claims = {"iss": "https://ci.example", "aud": "hizo", "sub": "job", "iat": int(time.time()), "exp": int(time.time()) + 600}
        text = ".".join(encode(json.dumps(part).encode()) for part in [{"alg": "RS256", "kid": "k"}, claims])
        signature = bytes.fromhex(run("openssl", "dgst", "-sha256", "-sign", "issuer.key", "-hex", stdin=text).split()[-1])
        for login in self.client.auth.jwt.jwt_login, self.client.auth.kubernetes.login:
            self.assertRaises(InvalidRequest, login, "ml/train", f"{text}.{encode(signature[::-1])}")
            self.assertEqual(login("ml/train", f"{text}.{encode(signature)}")["auth"]["policies"], ["workload"])

    def test_write_read_patch(self):
        for _ in range(2):  # the repeated write finds its own version
            self.assertEqual(self.kv.create_or_update_secret("a", VALUE, cas=0)["data"]["version"], 1)
        self.assertRaisesRegex(InvalidRequest, "check-and-set", self.kv.create_or_update_secret, "a", {"x": "y"}, cas=0)
        self.kv.patch("a", {"text": "new"})
        self.assertEqual(self.kv.read_secret("a")["data"]["data"], VALUE | {"text": "new"})
        self.assertEqual(read(self.kv, "a", 1)["data"], VALUE)
        self.assertRaises(InvalidPath, read, self.kv, "a", 3)
        self.kv.create_or_update_secret("a", {})
        self.assertEqual(read(self.kv, "a")["data"], {})

    def test_delete_undelete_destroy(self):
        for n in 1, 2, 3:
            self.kv.create_or_update_secret("b", {"n": n})
        self.kv.delete_latest_version_of_secret("b")
        self.assertTrue(read(self.kv, "b")["metadata"]["deletion_time"])
        self.kv.delete_secret_versions("b", [1])
        self.kv.destroy_secret_versions("b", [2])
        self.kv.undelete_secret_versions("b", [2, 3])
        versions = self.kv.read_secret_metadata("b")["data"]["versions"]
        self.assertTrue(versions["1"]["deletion_time"] and versions["2"]["destroyed"])
        self.assertEqual(read(self.kv, "b")["data"], {"n": 3})
        self.kv.delete_metadata_and_all_versions("b")
        self.assertRaises(InvalidPath, self.kv.read_secret_metadata, "b")
        self.assertEqual(self.kv.create_or_update_secret("b", {"n": 4}, cas=0)["data"]["version"], 1)

    def test_list(self):
        for path in "c/x", "c/x/y":
            self.kv.create_or_update_secret(path, {"n": 1})
        self.assertEqual(self.kv.list_secrets("c")["data"]["keys"], ["x", "x/"])
        self.assertIn("c/", self.kv.list_secrets("")["data"]["keys"])
        self.assertRaises(InvalidPath, self.kv.list_secrets, "nothing")

    def test_configuration(self):
        self.assertRaisesRegex(InvalidRequest, "max_versions", self.kv.configure)  # hvac 2.4.0 sends 10 by default
        self.assertEqual(self.kv.configure(max_versions=0).status_code, 204)
        self.assertEqual(self.kv.read_configuration()["data"]["max_versions"], 0)

    def test_clients_port_of_a_follower(self):
        kv = hvac.Client(NODES[leader() - 1], token=TOKEN, verify=CA).secrets.kv.v2
        kv.create_or_update_secret("d", VALUE)
        self.assertEqual(read(kv, "d")["data"], VALUE)

    def test_what_is_not_supported_is_rejected(self):
        self.assertRaisesRegex(InvalidRequest, "cas_required", self.kv.update_metadata, "d", cas_required=True)
        self.assertRaises(InvalidRequest, self.engineer.read, "ml/data/db/main", wrap_ttl="1m")
        self.assertRaises(InvalidRequest, self.engineer.sys.wrap, {"a": "b"})


class AtAgent(unittest.TestCase):
    URL = AGENT + "/v1/ml/data/db/main"
    HEADER = {"X-Vault-Request": "true"}

    def setUp(self):
        self.client = hvac.Client(AGENT)
        self.kv = self.client.secrets.kv.v2

    def test_login_is_local(self):
        self.client.auth.approle.login("any", "any")
        self.assertTrue(self.client.is_authenticated())
        self.assertGreater(self.client.auth.token.renew_self()["auth"]["lease_duration"], 0)
        self.assertFalse(hvac.Client(follower(), token=self.client.token, verify=CA).is_authenticated())
        self.client.auth.token.revoke_self()
        self.assertEqual(read(self.kv, "db/main", vault="ml")["data"]["port"], 5432)

    def test_only_what_is_granted(self):
        self.client.token = TOKEN  # a token adds no permission here
        store("ml/db/other", {"a": "b"})
        self.assertEqual(read(self.kv, "db/main", vault="ml")["data"], {"password": "s3cret", "port": 5432})
        self.assertEqual(self.kv.list_secrets("db", "ml")["data"]["keys"], ["main"])
        for path in "db/other", "missing":
            self.assertRaises(Forbidden, read, self.kv, path, vault="ml")
            self.assertRaises(Forbidden, self.kv.read_secret_metadata, path, "ml")
        self.assertRaisesRegex(Forbidden, "only reads", self.kv.create_or_update_secret, "login", {"a": "b"}, mount_point="auth")

    def test_versions_record_and_revocation(self):
        store("ml/job", {"text": "old"})
        store("ml/job", VALUE)
        hizo("pipeline env set ml/train hizo://ml/job#*")
        self.assertEqual(read(self.kv, "job", vault="ml")["data"], VALUE)
        self.assertEqual(read(self.kv, "job", 2, vault="ml")["data"], VALUE)
        self.assertRaises(Forbidden, read, self.kv, "job", 1, vault="ml")
        self.assertEqual(self.kv.read_secret_metadata("job", "ml")["data"]["current_version"], 2)
        self.assertEqual(hizo("audit search --resource ml/job --action inject --decision allowed").count("workload/ml/train"), 2)
        hizo("secret delete ml/job")
        self.assertTrue(read(self.kv, "job", vault="ml")["metadata"]["deletion_time"])
        hizo("pipeline env unset ml/train hizo://ml/job#*")
        self.assertRaises(Forbidden, read, self.kv, "job", vault="ml")

    def test_denied_as_missing(self):
        kv = hvac.Client(agent(denied_as_missing=True)).secrets.kv.v2
        self.assertEqual(read(kv, "db/main", vault="ml")["data"]["port"], 5432)
        self.assertRaises(InvalidPath, read, kv, "missing", vault="ml")
        self.assertRaises(Forbidden, kv.create_or_update_secret, "db/main", {"a": "b"}, mount_point="ml")

    def test_only_secrets_are_missing(self):
        """hvac 2.4.0 turns every 404 into InvalidPath, or into None (Client.read), and so do the tools on top of it."""
        for url in AGENT, agent(denied_as_missing=True):
            for path in """v1/database/creds/ro v1/pki/cert/ca v1/cubbyhole/a v1/identity/entity/name/a@b v1/absent/data/a
                    v1/Team_KV/data/a v1/ml/subkeys/db/main v1/ml/metadata/db?scan=true v1/sys/policies/acl v1/sys/mounts/ml/tune
                    v1/auth/approle/role/a vault/v1/ml/data/db/main""".split():
                for verb in "GET", "LIST":
                    self.assertIn(requests.request(verb, f"{url}/{path}", headers=self.HEADER).status_code, (400, 403, 405), path)
            self.assertRaisesRegex(InvalidRequest, "VAULT_NAMESPACE", hvac.Client(url, namespace="team").read, "ml/data/db/main")
            # Airflow's hashicorp provider 4.8.4 asks for every variable, and Vault 2.0.1 responds with 404 (observed).
            self.assertRaises(InvalidPath, read, hvac.Client(url).secrets.kv.v2, "variables/batch size", vault="ml")

    def test_other_socket_is_not_an_empty_vault(self):
        agent(other={"socket": {"path": "other.sock", "allow": [{"user": str(os.getuid()), "secrets": ["*"]}]}})
        with socket.socket(socket.AF_UNIX) as s:
            dev.until(lambda: s.connect_ex(str(DIR / "other.sock")) == 0)
            s.sendall(b"GET /v1/ml/data/db/main HTTP/1.0\r\nX-Vault-Request: true\r\n\r\n")
            self.assertRegex(s.makefile("rb").read(), rb"(?s)^HTTP/1.0 400 .*vault_api.socket")

    def test_other_mounts(self):
        """hvac 2.4.0 puts data/ after the whole mount_point, and nothing in between for KV version 1."""
        hizo("vault create group")
        share("group")
        for path in "db", "kv/db", "config":
            store(f"group/{path}", {"path": path})
            hizo(f"vault share add group/{path} --with ml")
            hizo(f"pipeline env set ml/train GROUP_{len(path)}=hizo://group/{path}#path")
        self.assertEqual(read(self.kv, "db", vault="group/kv")["data"], {"path": "kv/db"})
        self.assertEqual(self.kv.list_secrets("", "group/kv")["data"]["keys"], ["db"])
        v1 = self.client.secrets.kv.v1
        self.assertEqual(v1.read_secret("db", "group")["data"], {"path": "db"})
        self.assertEqual(v1.list_secrets("", "group")["data"]["keys"], ["config", "db", "kv/"])
        self.assertRaisesRegex(InvalidRequest, "group/data/config", v1.read_secret, "config", "group")
        for path, mount in {"group/kv": "group/kv/", "group/kv/db": "group/kv/db/", "group/d": "group/d/"}.items():
            self.assertEqual(self.client.read("sys/internal/ui/mounts/" + path)["data"]["path"], mount)
        self.assertLessEqual({"group/", "ml/"}, self.client.sys.list_mounted_secrets_engines()["data"].keys())

    def test_reasons_are_logged_once(self):
        """Spring Cloud Vault 5.1.0 starts without the secrets that it was denied, and logs no warning (observed)."""
        url = agent(denied_as_missing=True)
        for _ in range(3):
            requests.get(url + "/v1/ml/data/db/main")
            requests.get(url + "/v1/auth/token/lookup/hunter2", headers=self.HEADER)
            requests.get(url + "/v1/ml/data/ungranted", headers=self.HEADER)
        dev.until(lambda: "ml/ungranted" in AGENT_LOGS[url].read_text())
        log = AGENT_LOGS[url].read_text()
        self.assertEqual([log.count(text) for text in ("require_request_header", "unsupported path", "denied_as_missing", "hunter2")], [1, 1, 1, 0], log)

    def test_custom_metadata(self):
        person, custom = hvac.Client(follower(), token=TOKEN, verify=CA), {"owner": "ml"}
        self.assertIn("update", person.sys.get_capabilities(["ml/metadata/db/main"])["capabilities"])
        person.secrets.kv.v2.update_metadata("db/main", custom_metadata=custom, mount_point="ml")
        self.assertEqual(read(self.kv, "db/main", vault="ml")["metadata"]["custom_metadata"], custom)
        self.assertEqual(self.kv.read_secret_metadata("db/main", "ml")["data"]["custom_metadata"], custom)

    def test_policies_count(self):
        store("open/a", VALUE)
        share("open")
        hizo("pipeline env set ml/train TEXT=hizo://open/a#text")
        rule = '(principal == Hizo::Workload::"ml/train", action == Hizo::Action::"inject", resource in Hizo::Vault::"open");'
        (DIR / "policy").write_text("permit " + rule)
        hizo("policy put open @policy")
        self.assertEqual(read(self.kv, "a", vault="open")["data"], VALUE)
        self.assertRaises(InvalidPath, read, self.kv, "missing", vault="open")
        (DIR / "policy").write_text("forbid " + rule)
        hizo("policy put open @policy")
        self.assertRaises(Forbidden, read, self.kv, "a", vault="open")

    def test_browsers_are_rejected(self):
        self.assertEqual(requests.get(self.URL, headers=self.HEADER).status_code, 200)
        for header in {"X-Vault-Request": None}, {"Host": "localhost.example"}, {"Origin": "null"}, {"Sec-Fetch-Site": "none"}, {"X-Forwarded-For": "192.0.2.1"}:
            self.assertEqual(requests.get(self.URL, headers=self.HEADER | header).status_code, 403, header)

    def test_bad_bodies(self):
        def send(headers, body):
            with socket.create_connection(("127.0.0.1", int(AGENT.rsplit(":")[-1])), timeout=30) as s:
                head = b"POST /v1/auth/approle/login HTTP/1.1\r\nHost: localhost\r\nX-Vault-Request: true\r\n"
                s.sendall(head + headers + b"\r\n\r\n" + body)
                return s.makefile("rb").read()  # until the agent ends the connection

        self.assertRegex(send(b"Content-Length: 10000000\r\nConnection: close", b" " * 10_000_000), rb'(?s)^HTTP/1.1 413 .*{"errors":')
        self.assertRegex(send(b"Transfer-Encoding: chunked", b"no chunk\r\n"), rb'(?s)^HTTP/1.1 400 .*{"errors":')
        second = b"GET /v1/sys/health HTTP/1.1\r\nHost: localhost\r\n\r\n"
        self.assertEqual(send(b"Content-Length: 4\r\nTransfer-Encoding: chunked", b"0\r\n\r\n" + second).count(b"HTTP/1.1"), 1)

    @unittest.skipUnless(os.getuid() == 0, "needs root")
    def test_other_users_are_rejected(self):
        def ask(uid, url):
            os.seteuid(uid)
            with socket.socket() as s:
                os.seteuid(0)
                s.connect(("127.0.0.1", int(url.rsplit(":")[-1])))
                s.sendall(b"GET /v1/ml/data/db/main HTTP/1.0\r\nHost: localhost\r\nX-Vault-Request: true\r\n\r\n")
                return int(s.recv(4096).split()[1])

        other = agent(users=["65534"])
        self.assertEqual([ask(0, AGENT), ask(65534, AGENT), ask(0, other), ask(65534, other)], [200, 403, 403, 200])


class AtAgentOfAWriter(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        hizo("vault create app")
        hizo("workload create app/writer")
        hizo("role grant Writer workload/app/writer --vault app --path own")
        # The policy names no vault, and still reaches no other team.
        (DIR / "policy").write_text('permit (principal == Hizo::Workload::"app/writer", action == Hizo::Action::"inject", resource);')
        hizo("policy put writer @policy")
        cls.url = agent("app/writer", forward_writes=True)
        cls.client = hvac.Client(cls.url, token=TOKEN)  # the token adds no permission here

    def test_read_after_write(self):
        kv = self.client.secrets.kv.v2
        for n in range(1, 4):
            kv.create_or_update_secret("own/a", VALUE | {"n": n}, cas=n - 1, mount_point="app")
            self.assertEqual(read(kv, "own/a", vault="app")["data"], VALUE | {"n": n})
        self.assertRaisesRegex(InvalidRequest, "check-and-set", kv.create_or_update_secret, "own/a", {}, cas=1, mount_point="app")
        kv.create_or_update_secret("own/large", {"a": "x" * 500_000}, mount_point="app")
        self.assertEqual(kv.list_secrets("own", "app")["data"]["keys"], ["a", "large"])
        self.assertRaises(Forbidden, kv.create_or_update_secret, "other", {"a": "b"}, mount_point="app")
        self.assertRaises(Forbidden, kv.delete_metadata_and_all_versions, "own/a", "app")
        self.assertRaises(InvalidRequest, self.client.auth.token.revoke, TOKEN)
        self.assertEqual(requests.put(self.url + "/v1/app/data/own/a", b" " * 3_000_000, headers=AtAgent.HEADER).status_code, 413)

    def test_foreign_looks_absent(self):
        def responses():
            got = {}
            lines = "GET sys/mounts,GET sys/internal/ui/mounts/theirs/x/data,GET theirs/config,POST theirs/config,GET theirs/x/db,LIST theirs/x".split(",")
            lines += [f"{verb} theirs/{kind}" for verb in ("GET", "LIST", "POST", "PATCH", "DELETE")
                      for kind in ("data/x/db", "x/data/db", "metadata/x", "delete/x/db", "undelete/x/db", "destroy/x/db")]
            for line in lines:
                verb, path = line.split()
                body = "{}" if "config" in path or "metadata" in path else '{"data":{"a":"b"},"versions":[1]}'
                r = requests.request(verb, f"{self.url}/v1/{path}", data=body, headers=AtAgent.HEADER | {"Content-Type": "application/merge-patch+json"})
                self.assertTrue(path.startswith("sys/") or r.status_code in (400, 403, 405) or line == "GET theirs/config", line)
                got[line] = r.status_code, r.json() | {"request_id": ""}
            return got

        absent = responses()
        for path in "x", "x/db", "x/data/db", "config":
            store(f"theirs/{path}", {"a": "b"})
        self.assertEqual(responses(), absent)


class FailOver(unittest.TestCase):
    def test_leader_is_killed(self):
        worker = [sys.executable, HERE / "worker.py"]
        fail_over("hvac", worker, [*worker, "job", "hvac"])
