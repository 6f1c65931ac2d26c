# Three nodes with status pages at 10.0.0.1 to 10.0.0.3, and Prometheus. A block is its configuration or a query.

install_programs() {
  install_from_debian prometheus
  install_application
}

start() {
  cp node_modules/quorate/examples/prometheus/alerts.yml .
  for number in 1 2 3; do
    ip address add 10.0.0.$number dev lo
    npx quorate serve --id n$number --bootstrap n1,n2,n3 --http 10.0.0.$number:8080 --http-allow-remote &>/tmp/n$number.log &
  done
  wait_until npx quorate put greeting hello --seeds 127.0.0.1:7001
}

query() { promtool query instant http://127.0.0.1:9090 "$1"; }

run_block() {
  if grep -q scrape_configs "$1"; then
    { cat "$1" && echo 'global: { scrape_interval: 1s }'; } >prometheus.yml
    prometheus --config.file=prometheus.yml &>/tmp/prometheus.log &
    wait_until prints '=> 3 ' query 'sum(quorate_node_live)'
  else
    wait_until prints '=> [0.]*[1-9]' query "$(cat "$1")"
  fi
}
