# PostgreSQL, with an order that was last written with the fencing token 5.

install_programs() { install_from_debian postgresql; }

sql() { runuser -u postgres -- psql --port 5499 --quiet --tuples-only --no-align --command "$1"; }

start() {
  pg_createcluster --start --port 5499 "$(ls /usr/lib/postgresql | tail -n 1)" manual
  sql "CREATE TABLE orders (id int, state text, fence bigint); INSERT INTO orders VALUES (7, 'new', 5)"
}

run_block() {
  local statement=$(cat "$1")
  write_with_token() { sql "PREPARE write AS $statement; EXECUTE write($1); SELECT state, fence FROM orders"; }
  expect_equal "$(write_with_token 4)" 'new|5'
  expect_equal "$(write_with_token 5)" 'paid|5'
  expect_equal "$(write_with_token 6)" 'paid|6'
}
