import unittest

from cluster import HERE, agent, fail_over


class Node(unittest.TestCase):
    def test_node_vault(self):
        worker = ["node", HERE / "worker.js"]
        fail_over("node", worker, [*worker, "job", "node"], agent(require_request_header=False))
