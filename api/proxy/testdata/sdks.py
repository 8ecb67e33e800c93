"""The job of TestSDKs. It also runs MLflow's server, on the socket in descriptor 3."""

import os
import threading
from pathlib import Path

from huggingface_hub import hf_hub_download

print("config:", Path(hf_hub_download("acme/iris", "config.json")).read_text())

os.chdir(Path.home())
os.environ.update(
    _MLFLOW_SERVER_FILE_STORE=str(Path.home() / "runs"),
    _MLFLOW_SERVER_ARTIFACT_ROOT="mlflow-artifacts:/",
    _MLFLOW_SERVER_ARTIFACT_DESTINATION=str(Path.home() / "files"),
    _MLFLOW_SERVER_SERVE_ARTIFACTS="true",
    MLFLOW_ALLOW_FILE_STORE="true",
    MLFLOW_HTTP_REQUEST_MAX_RETRIES="0",
)
import mlflow
from mlflow.server import app
from werkzeug.serving import make_server

client = mlflow.MlflowClient(os.environ["MLFLOW_TRACKING_URI"])
threading.Thread(target=make_server("127.0.0.1", 0, app, threaded=True, fd=3).serve_forever, daemon=True).start()
run = client.create_run(client.create_experiment("iris")).info.run_id
client.log_metric(run, "loss", 0.25)
client.log_text(run, "w" * 1_000_000, "weights.txt")
size = os.path.getsize(client.download_artifacts(run, "weights.txt", "."))
print(f"loss: {client.get_run(run).data.metrics['loss']}, artifact: {size} bytes")
