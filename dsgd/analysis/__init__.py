"""Turn the histories of runs into the rows, columns and panels of tables and figures. `dsgd.reports` draws them."""
