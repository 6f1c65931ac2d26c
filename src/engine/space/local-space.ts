/** LocalSpace is the disk space of a local store. Such a store has no status, so it also warns through the process. */

import type { ReportNotice } from '../../base/notice-fields.js'
import { warnOnce } from '../../base/warn-once.js'
import type { GroupSpace } from './space-gate.js'
import {
  type DiskSpaceStatus,
  describeSpace,
  type Headroom,
  SpaceMonitor,
  type SpaceMonitorOptions,
  spaceNoticeCodes,
} from './space-monitor.js'

export class LocalSpace implements GroupSpace {
  readonly monitor: SpaceMonitor
  readonly volume: SpaceMonitorOptions['volume']
  readonly #location: string

  constructor(location: string, options: Omit<SpaceMonitorOptions, 'onChange'>, onNotice?: ReportNotice) {
    this.volume = options.volume
    this.#location = location
    const onChange = (status: DiskSpaceStatus) => {
      onNotice?.(status.state === 'ok' ? 'info' : 'warn', describeSpace(status), {
        code: spaceNoticeCodes[status.state],
      })
      if (status.state !== 'ok') warnOnce('QUORATE_DISK_SPACE', `${location}: ${describeSpace(status)}`)
    }
    this.monitor = new SpaceMonitor({ ...options, onChange })
  }

  headroomOf(): Headroom {
    return this.monitor.headroom()
  }

  explain(): string {
    return `The write to ${this.#location} was refused, because ${describeSpace(this.monitor.status)}`
  }
}
