/**
 * The delay line holds Ethernet frames back, for kernels without netem. It is a small C program on a tap device of the
 * bridge. TCP's acknowledgments and timers see this delay, which they would not behind a proxy.
 *
 * A sender asks for a delay in two bytes of the destination's MAC address. The bridge does not know such an address,
 * and floods the frame to the tap device. The program clears the two bytes, and returns the frame when it is due.
 *
 * Invariants:
 * 1. Frames leave in the order in which they arrived.
 * 2. The program exits when its standard input closes, so it does not outlive this process.
 */
import type { ChildProcess } from 'node:child_process'
import { join } from 'node:path'
import { spawnChild, watchOutput } from '../child.js'
import { withTempDirectory } from '../directories.js'
import { type Namespace, run } from './namespace.js'

export const delayDevice = 'delay'

const source = `
#include <fcntl.h>
#include <net/if.h>
#include <linux/if_tun.h>
#include <poll.h>
#include <stdio.h>
#include <sys/ioctl.h>
#include <time.h>
#include <unistd.h>

#define SLOTS 32768
static struct frame { long long due_ms; ssize_t length; unsigned char bytes[1514]; } ring[SLOTS];

static long long now_ms(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000LL + now.tv_nsec / 1000000;
}

int main(void) {
  struct ifreq device = { .ifr_name = "${delayDevice}", .ifr_flags = IFF_TAP | IFF_NO_PI };
  int tap = open("/dev/net/tun", O_RDWR);
  if (tap < 0 || ioctl(tap, TUNSETIFF, &device) < 0) return printf("/dev/net/tun: %m"), 1;
  dprintf(1, "attached");
  for (unsigned head = 0, tail = 0;;) {
    long long now = now_ms();
    for (; head != tail && ring[head % SLOTS].due_ms <= now; head++)
      write(tap, ring[head % SLOTS].bytes, ring[head % SLOTS].length);
    struct pollfd inputs[] = { { 0, POLLIN }, { tap, tail - head < SLOTS ? POLLIN : 0 } };
    poll(inputs, 2, head == tail ? -1 : ring[head % SLOTS].due_ms - now);
    if (inputs[0].revents) return 0;
    if (!(inputs[1].revents & POLLIN)) continue;
    struct frame *frame = &ring[tail % SLOTS];
    frame->length = read(tap, frame->bytes, sizeof frame->bytes);
    if (frame->length < 14 || frame->bytes[0] != 2) continue;
    frame->due_ms = now_ms() + (frame->bytes[3] << 8 | frame->bytes[4]);
    frame->bytes[3] = frame->bytes[4] = 0;
    tail++;
  }
}
`

/** Returns the MAC address at which a frame reaches the host with this number after `delayMs`. */
export function macAddress(host: number, delayMs = 0): string {
  return [2, 0, 0, delayMs >> 8, delayMs & 0xff, host].map((byte) => byte.toString(16).padStart(2, '0')).join(':')
}

/** Compiles and starts the program, and resolves when its device exists. */
export function startDelayLine(namespace: Namespace): Promise<ChildProcess> {
  return withTempDirectory(async (directory) => {
    const binary = join(directory, 'delay-line')
    await run(['cc', '-O1', '-o', binary, '-x', 'c', '-'], source)
    const [program, ...args] = namespace.command(binary)
    const child = spawnChild(program, args)
    await watchOutput(child.stdout)(/attached/)
    return child
  })
}
