"""A follower as the API key of OpenAI's clients."""

import asyncio
import json
import threading
from wsgiref.simple_server import make_server

import pytest

import hizo.aio


def echo(request, respond):
    """Responds with a model that is named after the request's key."""
    respond("200 OK", [("Content-Type", "application/json")])
    return [json.dumps({"id": request["HTTP_AUTHORIZATION"]}).encode()]


@pytest.fixture
def url():
    with make_server("127.0.0.1", 0, echo) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.heavy
def test_each_request_has_the_current_key(cluster, secret, agent, url):
    import openai

    async def main():
        plain = openai.OpenAI(base_url=url, api_key=hizo.follow(f"{secret}#password"))
        async with openai.AsyncOpenAI(base_url=url, api_key=await hizo.aio.follow(f"{secret}#password")) as awaited:
            assert plain.models.retrieve("any").id == (await awaited.models.retrieve("any")).id == "Bearer one"
            cluster.hizo(
                f"rotation set {secret} --every 720h --target generated --field password --grace 0s --wait-for-consumers"
            )
            cluster.hizo(f"rotation run {secret} --finished")
            new = cluster.hizo(f"secret get {secret} --field password")
            assert plain.models.retrieve("any").id == (await awaited.models.retrieve("any")).id == f"Bearer {new}" != "Bearer one"

    asyncio.run(main())
