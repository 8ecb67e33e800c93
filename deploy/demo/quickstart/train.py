"""Stands in for a training script: it reads its credentials from the environment."""

import os

for name in ("DB_PASSWORD", "HF_TOKEN"):
    print(f"{name} is set ({len(os.environ[name])} characters)")
