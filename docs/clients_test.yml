# These tests cover the alert in clients.md. Run them with `.ci/run alerts`, which appends that alert
# to a copy of alerts.yml. Each check lists the alerts that have paged in the last 20 minutes.
rule_files: [alerts-with-clients.yml]
evaluation_interval: 1m
tests:

- name: one alert pages for as long as all replicas are down
  interval: 1m
  input_series:
  - {series: 'chubby_has_leader{cell="orders",job="chubby",instance="db1"}', values: '1x200'}
  - {series: 'chubby_election_leading{cell="orders",job="orders",instance="a",path="/orders/leader",path_hash="o"}', values: '1x10 stale'}
  - {series: 'chubby_election_leading{cell="orders",job="orders",instance="b",path="/orders/leader",path_hash="o"}', values: '0x10 stale'}
  promql_expr_test:
  - expr: &pages count by (alertname) (max_over_time(ALERTS{alertstate="firing",severity="page"}[20m]))
    eval_time: 13m
    exp_samples: []
  - {expr: *pages, eval_time: 15m, exp_samples: [{labels: '{alertname="OrdersGone"}', value: 1}]}
  - {expr: *pages, eval_time: 180m, exp_samples: [{labels: '{alertname="OrdersGone"}', value: 1}]}

- name: a service that has never started pages, although another election works
  interval: 1m
  input_series:
  - {series: 'chubby_has_leader{cell="orders",job="chubby",instance="db1"}', values: '1x200'}
  - {series: 'chubby_election_leading{cell="orders",job="mail",instance="x",path="/mail/leader",path_hash="m"}', values: '1x30'}
  promql_expr_test:
  - {expr: *pages, eval_time: 5m, exp_samples: [{labels: '{alertname="OrdersGone"}', value: 1}]}

- name: candidates without a leader page only once
  interval: 1m
  input_series:
  - {series: 'chubby_has_leader{cell="orders",job="chubby",instance="db1"}', values: '1x200'}
  - {series: 'chubby_election_leading{cell="orders",job="orders",instance="a",path="/orders/leader",path_hash="o"}', values: '0x30'}
  - {series: 'chubby_election_wins_total{cell="orders",job="orders",instance="a",path="/orders/leader",path_hash="o"}', values: '0x30'}
  promql_expr_test:
  - {expr: *pages, eval_time: 20m, exp_samples: [{labels: '{alertname="ChubbyNobodyLeads"}', value: 1}]}

- name: a deployment with a gap of two minutes does not page
  interval: 1m
  input_series:
  - {series: 'chubby_has_leader{cell="orders",job="chubby",instance="db1"}', values: '1x200'}
  - {series: 'chubby_election_leading{cell="orders",job="orders",instance="a",path="/orders/leader",path_hash="o"}', values: '1x10 stale'}
  - {series: 'chubby_election_leading{cell="orders",job="orders",instance="b",path="/orders/leader",path_hash="o"}', values: '_x13 1x30'}
  promql_expr_test:
  - {expr: *pages, eval_time: 25m, exp_samples: []}

- name: a renamed job does not page
  interval: 1m
  input_series:
  - {series: 'chubby_has_leader{cell="orders",job="chubby",instance="db1"}', values: '1x200'}
  - {series: 'chubby_election_leading{cell="orders",job="orders",instance="a",path="/orders/leader",path_hash="o"}', values: '1x10 stale'}
  - {series: 'chubby_election_leading{cell="orders",job="green",instance="b",path="/orders/leader",path_hash="o"}', values: '_x10 1x30'}
  promql_expr_test:
  - {expr: *pages, eval_time: 25m, exp_samples: []}

- name: one failed scrape does not page, with samples that are 2 minutes apart
  interval: 2m
  input_series:
  - {series: 'chubby_has_leader{cell="orders",job="chubby",instance="db1"}', values: '1x200'}
  - {series: 'chubby_election_leading{cell="orders",job="orders",instance="a",path="/orders/leader",path_hash="o"}', values: '1x5 stale 1x20'}
  promql_expr_test:
  - {expr: *pages, eval_time: 25m, exp_samples: []}

- name: retiring another service does not page
  interval: 1m
  input_series:
  - {series: 'chubby_has_leader{cell="orders",job="chubby",instance="db1"}', values: '1x200'}
  - {series: 'chubby_election_leading{cell="orders",job="orders",instance="a",path="/orders/leader",path_hash="o"}', values: '1x40'}
  - {series: 'chubby_election_leading{cell="orders",job="mail",instance="x",path="/mail/leader",path_hash="m"}', values: '1x10 stale'}
  promql_expr_test:
  - {expr: *pages, eval_time: 25m, exp_samples: []}
