"""docs/python.md, with fewer steps."""

import dsgd


class Printer:
    def measured(self, row):
        print(row["step"], round(row["consensus_distance"], 7))


dsgd.train(steps=10, batch_size=4, measure_every=5, observers=[Printer()])
