// Package distrilock acquires named locks from distrilockd, for programs on any number of hosts.
//
// [Do] runs a function under a lock. It finds the daemon as the command distrilock does, and
// connects whenever it has to. For everything else, [Connect] returns a client, whose [Client.Lock]
// returns a lock for you to release. When the process ends, in whatever way, its locks are free.
//
// A lock can be lost while you work: the daemon stops, the network fails, an administrator revokes
// it. Do the work with the context of the lock, which is then cancelled: the package stops nothing
// by itself. If the daemon falls silent, the client gives the lock up by its own clock, early
// enough for you to stop before anyone else can acquire it ([Config].StopWithin).
//
// Clients and locks are safe for concurrent use. Goroutines that share a client compete for a name
// as separate programs do.
package distrilock
