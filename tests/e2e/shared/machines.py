"""Custom machines that a background server can import."""

from folkmoot import Context, Machine, command


class Tally(Machine):
    type_name = "test.tally"
    total = 0

    @command
    def add(self, context: Context) -> int:
        context.accept()
        self.total += 1
        return self.total

    def snapshot(self):
        return self.total

    def restore(self, data):
        self.total = data


class Other(Tally):
    type_name = "test.other"
