"""The Airflow provider. Every Airflow imports this module when it starts, so the module itself imports nothing."""


def get_provider_info() -> dict[str, object]:
    """Describes the package for `airflow providers secrets`."""
    return {
        "package-name": "hizo",
        "name": "Hizo",
        "description": "Connections, variables and configuration from a Hizo cluster.",
        "secrets-backends": ["hizo.airflow.secrets.HizoBackend"],
    }
