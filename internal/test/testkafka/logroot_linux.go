package testkafka

import "syscall"

// inMemory reports whether a folder is on a tmpfs.
func inMemory(dir string) bool {
	const tmpfs = 0x01021994 // TMPFS_MAGIC
	var fs syscall.Statfs_t
	return syscall.Statfs(dir, &fs) == nil && fs.Type == tmpfs
}
