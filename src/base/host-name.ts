/** The name of this machine, which helps an operator find a process. */
import { hostname } from 'node:os'

export const hostName: string = hostname()
