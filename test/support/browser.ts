/** Launches the `chromium` on the PATH, headless, for tests of web pages. */
import { accessSync, constants } from 'node:fs'
import { delimiter, join } from 'node:path'
import { type Browser, chromium } from 'playwright-core'

/** Throws if no browser is installed, because a page that was never rendered has not been tested. */
function findChromium(): string {
  for (const directory of (process.env['PATH'] ?? '').split(delimiter)) {
    const path = join(directory, 'chromium')
    try {
      accessSync(path, constants.X_OK)
      return path
    } catch {}
  }
  throw new Error('chromium was not found on the PATH. Install it (on Debian: apt-get install chromium).')
}

export function openBrowser(): Promise<Browser> {
  const args = ['--disable-gpu', '--disable-quic', '--disable-background-networking', '--disable-component-update']
  return chromium.launch({ executablePath: findChromium(), args, timeout: 0 })
}
