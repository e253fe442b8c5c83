"""Let pytest explain the failed assertions of the outcomes."""

import pytest

pytest.register_assert_rewrite("tests.released.outcomes")
