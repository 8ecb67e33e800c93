"""The line magic of `%load_ext hizo`. A notebook saves all output, so it prints names and versions only."""

import shlex

from ._client import default_client
from ._errors import Invalid


def magic(line: str) -> None:
    """Sets environment variables to secrets, and shows no value.

    %hizo                                list the secrets that you may have
    %hizo env                            set the pipeline's variables
    %hizo load_env [FILE]                set the variables of a file (default: .env)
    %hizo NAME=VAULT/PATH#FIELD ...      set these variables
    """
    client = default_client()
    match shlex.split(line):
        case []:
            for name, version in client.available().items():
                print(f"{name}@{version}")
            return
        case ["env"]:
            variables = client.env()
        case ["load_env", *path] if len(path) <= 1:
            variables = client.load_env(*path)
        case words:
            pairs = [word.partition("=") for word in words]
            if not all(name.isidentifier() and reference for name, _, reference in pairs):
                raise Invalid("INVALID", "%hizo does not know these arguments", "see %hizo?")
            variables = client._set_env({name: "hizo://" + reference.removeprefix("hizo://") for name, _, reference in pairs})
    for name, value in variables.items():
        print(f"{name} = {value!r}")
