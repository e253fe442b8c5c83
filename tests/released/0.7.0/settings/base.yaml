{task: {name: table, file: rows.csv}, model: linear, batch_size: 2, steps: 2, dtype: float64, topology: {graph: ring, n: 9}, learning_rate: {lr: 0.5}}
