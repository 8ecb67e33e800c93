#!/usr/bin/env python3
"""Saves a checkpoint with the training arguments, and so by accident with the token that is among them.

    HUB_TOKEN=... checkpoint.py FOLDER

The file has the layout of torch.save: a ZIP archive with a pickle and the tensors.
"""

import os
import pickle
import sys
import zipfile
from pathlib import Path

arguments = {"learning_rate": 5e-5, "epochs": 3, "hub_token": os.environ["HUB_TOKEN"]}
path = Path(sys.argv[1], "checkpoint-500.pt")
path.parent.mkdir(exist_ok=True)
with zipfile.ZipFile(path, "w") as archive:
    archive.writestr("archive/data.pkl", pickle.dumps({"step": 500, "args": arguments}, protocol=2))
    archive.writestr("archive/data/0", os.urandom(4 << 20))
print("saved", path)
