"""A machine whose floats differ in their last bit between processes, as a restored sum can."""

import math
import os

import folkmoot


class Totals(folkmoot.Machine):
    type_name = "totals"

    @folkmoot.command
    def echo(self, context: folkmoot.Context, value: object) -> object:
        context.accept()
        is_reordered = type(value) is float and "TOTALS_REORDERED" in os.environ
        return math.nextafter(value, 0) if is_reordered else value

    def snapshot(self):
        return None

    def restore(self, data):
        pass
