# Two processes of the example service, at 10.0.0.1 and 10.0.0.2, which wait for a third member at 10.0.0.3.

install_programs() { install_application; }

start() {
  for number in 1 2 3; do ip address add 10.0.0.$number dev lo; done
  secret=$(openssl rand -base64 32)
  local settings="QUORATE_SECRET=$secret QUORATE_BOOTSTRAP=a=10.0.0.1:7000,b=10.0.0.2:7000,c=10.0.0.3:7000"
  env $settings QUORATE_ID=a PORT=8081 node server.mjs &>/tmp/a.log &
  first_process=$!
  env $settings QUORATE_ID=b PORT=8082 node server.mjs &>/tmp/b.log &
}

run_block() {
  bash -c "$(sed "s|…|$secret|" "$1")" &>/tmp/c.log &
  for port in 8081 8082; do wait_until curl -fs http://127.0.0.1:$port/quorate/ready; done
  visit 127.0.0.1:8081
  kill -KILL $first_process
  visit 127.0.0.1:8082
}
