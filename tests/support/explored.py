"""The expected counts of `zenmesh chaos twins`: schedules and states for each plan and each duplicated queen.

`make test-all` explores `SAMPLE` and `make soak` explores everything. Both expect these counts. The number of
schedules depends only on the plan. The number of states also depends on a replica's fields: update the numbers when
those change.
"""

from __future__ import annotations

from chaos.twins import Grain

Explored = dict[tuple[int, Grain, bool], list[tuple[int, int]]]

# (views, grain, late): (schedules, states) for each queen that may be doubled
SAMPLE: Explored = {
    (1, Grain.VIEW, False): [(47, 40), (47, 32), (47, 32), (47, 32)],
}
FULL: Explored = {
    (1, Grain.VIEW, True): [(47, 41), (47, 32), (47, 32), (47, 32)],
    (1, Grain.PHASE, False): [(752, 555), (752, 474), (752, 474), (752, 474)],
    (1, Grain.EXCHANGE, False): [(103_823, 14_008), (103_823, 12_292), (103_823, 12_228), (103_823, 12_131)],
    (2, Grain.VIEW, False): [(2_209, 1_346), (2_209, 1_241), (2_209, 1_287), (2_209, 1_261)],
}
