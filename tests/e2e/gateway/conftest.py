from tests.unit.gateway.conftest import _fast_uvicorn, anyio_backend, api, node

__all__ = ["_fast_uvicorn", "anyio_backend", "api", "node"]  # fixtures
