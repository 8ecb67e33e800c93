"""Tells Metaflow of the secrets provider "hizo". Metaflow finds this file by its name."""

SECRETS_PROVIDERS_DESC = [("hizo", ".hizo_secrets.HizoSecretsProvider")]
