from tests.support.gateway.fixtures import _fast_uvicorn, anyio_backend, api, node

__all__ = ["_fast_uvicorn", "anyio_backend", "api", "node"]  # fixtures
