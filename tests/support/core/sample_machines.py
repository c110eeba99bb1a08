"""Small custom state machines, some of them faulty on purpose."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Annotated, Any, ClassVar

import folkmoot
from folkmoot.core.config import LimitsConfig
from folkmoot.core.state.machine import Context, Machine, command


class OutOfStockError(folkmoot.CommandError):
    """A user-defined command error."""

    code = "out_of_stock"


class Shop(Machine):
    """A user's own machine that takes a configuration and refuses commands."""

    type_name = "example.shop"
    configuration: ClassVar = {"stock": Annotated[int, folkmoot.Between(1, 1000)]}

    def __init__(self, config: Mapping[str, Any]) -> None:
        super().__init__(config)
        self.stock: int = config["stock"]

    @command
    def reserve(self, context: Context, amount: int) -> int:
        if amount > self.stock:
            raise OutOfStockError(f"{self.stock} left", self.stock)
        self.stock -= amount
        return self.stock

    def snapshot(self) -> int:
        return self.stock

    def restore(self, data: int) -> None:
        self.stock = data


class Account(Machine):
    type_name = "account"
    paid = owed = 0

    @command
    def pay(self, context: Context, amount: int, note: str = "") -> None:
        self.paid += amount

    def snapshot(self):
        return [self.paid, self.owed]

    def restore(self, data):
        self.paid, self.owed = data


class Swapped(Account):
    """Swaps the snapshot's fields, which the older version would misread without an error."""

    type_version = 2

    def snapshot(self):
        return [self.owed, self.paid]

    def restore(self, data):
        self.owed, self.paid = data


class Unsure:
    """A user-defined argument bound whose check raises for the values 0 and 7."""

    def under(self, limits: LimitsConfig) -> Callable[[Any], str | None]:
        def check(value: Any) -> str | None:
            if value == 7:
                raise MemoryError
            return None if 1 / value > 0 else "is negative"

        return check


class Novelty(folkmoot.Machine):
    """A machine that only one of the members was started with so far."""

    type_name = "test.novelty"

    @folkmoot.command
    def use(self, context: folkmoot.Context) -> int:
        return context.index

    def snapshot(self) -> None:
        return None

    def restore(self, data: None) -> None:
        pass
