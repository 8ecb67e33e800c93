import sys
import unittest

from cluster import DIR, HERE, fail_over


class ConsulTemplate(unittest.TestCase):
    def test_template_follows(self):
        (DIR / "consul.tpl").write_text('{{with secret "ml/consul"}}{{.Data.data.n}}{{end}}\n{{secrets "ml/db"}}\n')
        fail_over("consul", [sys.executable, HERE / "worker.py"], ["consul-template", "-kill-signal=SIGTERM", "-template", "consul.tpl:consul.txt:cat consul.txt"])
        self.assertIn("[main]", (DIR / "consul.txt").read_text())
