# rclone, whose remote "s3" is rclone's own S3 server on this machine.

install_programs() {
  install_from_conda_forge rclone
  install_application
}

start() {
  mkdir -p /srv/s3/bucket/logs
  printf '{"level":"%s"}\n' info error info | gzip >/srv/s3/bucket/logs/2026-05.jsonl.gz
  rclone serve s3 --addr 127.0.0.1:9000 --auth-key reader,password /srv/s3 &>/tmp/s3.log &
  export RCLONE_CONFIG=/tmp/rclone.conf
  rclone config create s3 s3 provider=Rclone endpoint=http://127.0.0.1:9000 access_key_id=reader secret_access_key=password
  wait_until rclone ls s3:bucket
}

run_block() {
  source "$1" >counts
  expect_equal "$(sort counts | xargs)" 'error 1 info 2'
}
