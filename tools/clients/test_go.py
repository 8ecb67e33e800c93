import unittest

from cluster import fail_over


class Go(unittest.TestCase):
    def test_vault(self):
        fail_over("go-vault", ["vault-client"], ["vault-client", "job", "go-vault"])

    def test_openbao(self):
        fail_over("go-openbao", ["openbao-client"], ["openbao-client", "job", "go-openbao"])
