package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// outputFile is an export on its way to the file that --output names. An earlier export stays as it is until the new one is
// on the disk, because it may be the only copy of what it holds.
type outputFile struct {
	*os.File
	path    string
	earlier fs.FileInfo // nil if path is free
}

// createOutput refuses a path that holds anything but an earlier export.
func createOutput(path string) (*outputFile, error) {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	earlier, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		earlier = nil
	case err != nil:
		return nil, fmt.Errorf("--output: %w", err)
	case !earlier.Mode().IsRegular() || (earlier.Size() > 0 && !beginsAsExport(path)):
		// The export will take this path. A mistyped --output must not displace a device, a directory or somebody's file, so
		// only an empty file or an earlier export may be there.
		return nil, fmt.Errorf("--output: %s exists and is no export: name another file", path)
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return nil, fmt.Errorf("--output: %w", err)
	}
	return &outputFile{f, path, earlier}, nil
}

// beginsAsExport reports whether a file begins as the ledger's export does, or as a line of records.
func beginsAsExport(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	key, _ := bufio.NewReader(f).ReadSlice(':')
	return string(key) == `{"format":` || string(key) == `{"topic":`
}

// discard removes the new file, unless it has got its name.
func (o *outputFile) discard() {
	_ = o.Close()
	_ = os.Remove(o.Name())
}

// commit gives the export its name. Unless the export replaces the earlier one, it returns that one's new name.
func (o *outputFile) commit(replaces bool) (kept string, err error) {
	if err := errors.Join(o.Sync(), o.Close()); err != nil {
		return "", err
	}
	if o.earlier != nil && o.earlier.Size() > 0 && !replaces {
		kept = o.beside(o.earlier.ModTime().UTC().Format("20060102T150405Z"))
		if err := os.Rename(o.path, kept); err != nil {
			return "", err
		}
	}
	if err := os.Rename(o.Name(), o.path); err != nil {
		if kept != "" {
			err = fmt.Errorf("%w; the earlier export is now %s", err, kept)
		}
		return "", err
	}
	if dir, err := os.Open(filepath.Dir(o.path)); err == nil {
		_ = dir.Sync() // not every file system can
		_ = dir.Close()
	}
	return kept, nil
}

// salvage keeps what an export had written when it failed with err, but never in place of an earlier one. An empty file would
// suggest that there is nothing to export.
func (o *outputFile) salvage(err error) error {
	if info, bad := o.Stat(); bad != nil || info.Size() == 0 {
		return err
	}
	if o.earlier != nil && o.earlier.Size() > 0 {
		o.path = o.beside("incomplete")
		o.earlier = nil
	}
	if _, bad := o.commit(false); bad != nil {
		return errors.Join(err, bad)
	}
	return fmt.Errorf("%w; what was exported until then is in %s", err, o.path)
}

// beside returns a free name that begins with the export's.
func (o *outputFile) beside(suffix string) string {
	name := o.path + "." + suffix
	for n := 2; ; n++ {
		if _, err := os.Lstat(name); err != nil {
			return name
		}
		name = fmt.Sprintf("%s.%s-%d", o.path, suffix, n)
	}
}
