"""A service with typed settings, feature flags, a registration and a job: `uvicorn fastapi_service:app`."""

import asyncio
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from fastapi import FastAPI, Request
from pydantic import BaseModel, PositiveFloat

from etcdpy.client import AsyncClient, AsyncLeadership, Problem


class Shop(BaseModel):
    greeting: str  # etcdpyctl put shop/settings.yaml 'greeting: Hello'
    report_seconds: PositiveFloat = 60
    flags: dict[str, bool] = {}


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[dict[str, object]]:
    async def write_reports(election: AsyncLeadership) -> None:  # runs on one replica at a time
        while True:
            await election.client.put("report", f"{address} at {time.ctime()}")
            await asyncio.sleep(settings.value.report_seconds)

    address = os.environ.get("SHOP_ADDRESS", "127.0.0.1:8000")
    secret = os.environ.get("SHOP_PASSWORD_FILE")  # of ETCDCTL_USER; unlike a variable, a file can change
    etcd = AsyncClient.from_env(password=Path(secret)) if secret else AsyncClient.from_env()
    async with (
        etcd.namespace("shop/") as client,
        client.config("settings.yaml", Shop.model_validate) as settings,
        client.register("web", address),
        client.while_leader("reporter", write_reports, value=address),
    ):
        yield {"etcd": client, "settings": settings}


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def greet(request: Request) -> str:
    shop: Shop = request.state.settings.value
    return shop.greeting.upper() if shop.flags.get("shout") else shop.greeting


@app.get("/status")  # for alerts; as a readiness probe, one bad edit would take all replicas away
async def status(request: Request) -> list[Problem]:
    client: AsyncClient = request.state.etcd
    return client.problems()
