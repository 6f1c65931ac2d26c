# HAProxy in front of three processes of the example service. No request may fail during a rolling restart.

install_programs() {
  install_from_debian haproxy
  install_application
}

start_process() {
  QUORATE_BOOTSTRAP=n1=127.0.0.1:7001,n2=127.0.0.1:7002,n3=127.0.0.1:7003 QUORATE_ID=n$1 \
    PORT=808$1 node server.mjs &>>"/tmp/n$1.log" &
  processes[$1]=$!
}

wait_for_process() { wait_until curl -fs "http://127.0.0.1:808$1/quorate/ready"; }

start() {
  for number in 1 2 3; do start_process $number; done
  for number in 1 2 3; do wait_for_process $number; done
}

run_block() {
  cat >haproxy.cfg <<END
listen visits
mode http
bind 127.0.0.1:80
timeout connect 5s
timeout client 60s
timeout server 60s
$(cat "$1")
server n1 127.0.0.1:8081
server n2 127.0.0.1:8082
server n3 127.0.0.1:8083
END
  haproxy -f haproxy.cfg &>/tmp/haproxy.log &
  wait_until curl -fs http://127.0.0.1/quorate/ready
  until [ -e restarted ]; do visit 127.0.0.1:80; done &
  local load=$!
  for number in 1 2 3; do
    kill "${processes[number]}"
    wait "${processes[number]}"
    grep -q "visits/n$number is DOWN.*503" /tmp/haproxy.log || fail "HAProxy did not notice that n$number was draining"
    start_process $number
    wait_for_process $number
  done
  touch restarted
  wait $load
}
