/** LocalSpace is the disk space of a local store. Such a store has no logger, so it warns through the process. */
import { type DiskSpaceStatus, describeSpace } from '../../base/disk-space.js'
import { warnOnce } from '../../base/warn-once.js'
import type { GroupSpace } from '../service/space-gate.js'
import { type Headroom, SpaceMonitor, type SpaceMonitorOptions } from '../service/space-monitor.js'

export class LocalSpace implements GroupSpace {
  readonly monitor: SpaceMonitor
  readonly #location: string

  constructor(location: string, options: Omit<SpaceMonitorOptions, 'onChange'>) {
    this.#location = location
    const onChange = (status: DiskSpaceStatus) => {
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
