package testkafka

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// scratchLock is the name of the lock file in a scratch folder. The process that uses the folder holds a flock on this file.
const scratchLock = ".in-use"

// Scratch creates a temporary folder called name-RANDOM, and returns a function that deletes it. It also removes the folders with the same
// name that killed processes have left behind.
func Scratch(name string) (dir string, remove func(), err error) {
	return scratchIn(os.TempDir(), name)
}

func scratchIn(root, name string) (dir string, remove func(), err error) {
	removeStale(root, name)
	dir, err = os.MkdirTemp(root, name+"-")
	if err != nil {
		return "", nil, fmt.Errorf("testkafka: scratch folder: %w", err)
	}
	// The file is locked before it is renamed to scratchLock. So an unlocked file of that name always belongs to a dead process.
	lock, err := os.CreateTemp(dir, scratchLock)
	if err == nil {
		err = syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			err = os.Rename(lock.Name(), filepath.Join(dir, scratchLock))
		}
		if err != nil {
			_ = lock.Close()
		}
	}
	if err != nil {
		return "", nil, errors.Join(fmt.Errorf("testkafka: scratch folder: %w", err), os.RemoveAll(dir))
	}
	return dir, func() { _, _ = os.RemoveAll(dir), lock.Close() }, nil
}

// removeStale removes the scratch folders with the given name whose process has died.
func removeStale(root, name string) {
	locks, err := filepath.Glob(filepath.Join(root, name+"-*", scratchLock))
	if err != nil {
		return
	}
	for _, path := range locks {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			continue // the folder belongs to another user, or has been removed
		}
		if syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil {
			_ = os.RemoveAll(filepath.Dir(path))
		}
		_ = f.Close()
	}
}

// JVMTemp creates dir, and returns the flag that makes dir a JVM's temporary folder. A JVM needs its own folder because Kafka's jars unpack
// native libraries there, and a killed JVM doesn't delete them.
func JVMTemp(dir string) (string, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", fmt.Errorf("testkafka: folder for a JVM's temporary files: %w", err)
	}
	return "-Djava.io.tmpdir=" + dir, nil
}
