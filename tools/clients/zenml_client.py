"""Uses ZenML's client, whose secrets store is set in the environment. Prints the ID of a secret that it keeps."""
from zenml.client import Client

client = Client()
assert type(client.zen_store.secrets_store).__name__ == "HashiCorpVaultSecretsStore"
kept = client.create_secret("db", {"user": "train", "password": "first"})
assert client.get_secret("db").secret_values == {"user": "train", "password": "first"}
client.update_secret("db", add_or_update_values={"password": "second", "port": "5432"}, remove_values=["user"])
assert client.get_secret("db").secret_values == {"password": "second", "port": "5432"}

token = client.create_secret("token", {"value": "s3cret"})
listed = {s.name: s.secret_values for s in client.list_secrets(hydrate=True).items}
assert listed.keys() == {"db", "token"}, listed
client.delete_secret("token")
assert [s.name for s in client.list_secrets().items] == ["db"]
try:
    client.zen_store.secrets_store.get_secret_values(token.id)
except KeyError:
    print(kept.id)
