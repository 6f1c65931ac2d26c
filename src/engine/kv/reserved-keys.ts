/** The keys of the store that nodes act on, and that a client with restricted permissions therefore cannot write. */

/** The prefix of the records of jobs. A node runs a job that it finds there, with access to the node's own files. */
export const jobRecordPrefix = 'quorate/job/'
