package testkafka

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
)

// LogRootEnv is the environment variable that overrides the folder which LogRoot chooses for brokers' logs.
const LogRootEnv = "LOCKSTEP_LOG_ROOT"

// memoryFolder is a folder that Linux keeps in memory.
const memoryFolder = "/dev/shm"

// memoryReserve is how much memory must remain free when brokers' logs are kept in memory.
const memoryReserve = 6 << 30

// LogRoot creates a scratch folder (see [Scratch]) for brokers' logs. The folder is in memory if need bytes and a reserve are free there,
// and otherwise in the folder for temporary files. The result where describes the choice, for display.
//
// Memory is preferred because the disk is not under test, but can dominate the timings. A broker maps its index files into memory, so the
// first entry in each index file causes a page fault in the thread that handles requests. On ext4, each such fault was measured at 5 to 15
// ms, and a topic of 1,000 partitions has 2,000 index files. In memory, these faults take microseconds.
func LogRoot(name string, need uint64) (dir, where string, remove func(), err error) {
	if root := os.Getenv(LogRootEnv); root != "" {
		dir, remove, err = scratchIn(root, name)
		return dir, fmt.Sprintf("%s (%s)", root, LogRootEnv), remove, err
	}
	if inMemory(memoryFolder) && min(FreeIn(memoryFolder), availableMemory()) >= need+memoryReserve {
		dir, remove, err = scratchIn(memoryFolder, name)
		if err == nil {
			return dir, memoryFolder + ", in memory", remove, nil
		}
	}
	dir, remove, err = Scratch(name)
	return dir, os.TempDir() + ", the folder for temporary files", remove, err
}

// FreeIn returns the free bytes in a folder's file system, or 0 if they are unknown.
func FreeIn(dir string) uint64 {
	var fs syscall.Statfs_t
	if syscall.Statfs(dir, &fs) != nil {
		return 0
	}
	return fs.Bavail * uint64(fs.Bsize)
}

// availableMemory returns how much memory is available on this machine, within the container's limit. It returns 0 if the amount is
// unknown.
func availableMemory() uint64 {
	b, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(b), "MemAvailable:")
	kb, _, _ := strings.Cut(strings.TrimSpace(rest), " ")
	n, err := strconv.ParseUint(kb, 10, 64)
	if err != nil {
		return 0
	}
	n *= 1 << 10
	for _, c := range []struct{ limit, used string }{
		{"/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory.current"},
		{"/sys/fs/cgroup/memory/memory.limit_in_bytes", "/sys/fs/cgroup/memory/memory.usage_in_bytes"},
	} {
		limit, err := readNumber(c.limit)
		if err != nil {
			continue // the limit doesn't exist, or is "max"
		}
		used, err := readNumber(c.used)
		if err != nil {
			continue
		}
		n = min(n, limit-min(used, limit))
	}
	return n
}

func readNumber(path string) (uint64, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return 0, fmt.Errorf("testkafka: %w", err)
	}
	n, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64)
	if err != nil {
		return 0, fmt.Errorf("testkafka: %s: %w", path, err)
	}
	return n, nil
}
