import os
import sys
import unittest

from cluster import DIR, HERE, agent, hizo, run

POLICY = """permit (principal == Hizo::Workload::"mlops/zenml", action in [Hizo::Action::"inject", Hizo::Action::"destroy"],
  resource in Hizo::Vault::"mlops") when { resource.path like "zenml/*" };"""


class ZenML(unittest.TestCase):
    def test_secrets_store_is_a_writer(self):
        """ZenML 0.98.0 keeps each secret at zenml/ID, and deletes it with all its versions (hashicorp_secrets_store.py)."""
        hizo("vault create mlops")
        hizo("workload create mlops/zenml")
        hizo("role grant Writer workload/mlops/zenml --vault mlops --path zenml")
        (DIR / "zenml.cedar").write_text(POLICY)
        hizo("policy put zenml @zenml.cedar")
        store = {
            "TYPE": "hashicorp", "VAULT_ADDR": agent("mlops/zenml", forward_writes=True), "VAULT_TOKEN": "any",
            "MOUNT_POINT": "mlops", "MAX_VERSIONS": "0",
        }
        kept = run(
            sys.executable, HERE / "zenml_client.py", ZENML_ANALYTICS_OPT_IN="false",
            timeout=900,  # its first start compiles all modules and migrates a database
            PYTHONPATH=os.environ["PYTHONPATH"] + os.pathsep + os.environ["ZENML_PACKAGES"],
            **{"ZENML_SECRETS_STORE_" + key: value for key, value in store.items()}).split()[-1]
        self.assertEqual([line.split()[:2] for line in hizo("secret list mlops").splitlines()[1:]], [[f"zenml/{kept}", "2"]])
        self.assertEqual(hizo(f"secret versions mlops/zenml/{kept}").count("workload/mlops/zenml"), 2)
