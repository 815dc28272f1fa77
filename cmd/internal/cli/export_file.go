package cli

import (
	"bufio"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// exportFile is a temporary file that receives an export of records or of the ledger. It is renamed to the --output path only when it is on
// disk. So an earlier export at that path, which may be the only copy of its data, stays intact until then.
type exportFile struct {
	*os.File
	path    string
	earlier fs.FileInfo // the file that is already at path, or nil
}

// createExportFile creates the temporary file for an export to path. It fails if path exists and is neither an earlier export nor an empty
// file.
func createExportFile(path string) (*exportFile, error) {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	earlier, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		earlier = nil
	case err != nil:
		return nil, fmt.Errorf("--output: %w", err)
	case !earlier.Mode().IsRegular() || (earlier.Size() > 0 && !looksLikeExport(path)):
		// The export will be renamed to this path. A mistyped --output must not replace a device, a directory or an unrelated file. So only
		// an empty file or an earlier export may exist at the path.
		return nil, fmt.Errorf("--output: %s exists and is no export: name another file", path)
	}
	f, err := os.CreateTemp(filepath.Dir(path), "."+filepath.Base(path)+".*")
	if err != nil {
		return nil, fmt.Errorf("--output: %w", err)
	}
	return &exportFile{f, path, earlier}, nil
}

// looksLikeExport reports whether a file begins like an export of the ledger or like an export of records.
func looksLikeExport(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	key, _ := bufio.NewReader(f).ReadSlice(':')
	return string(key) == `{"format":` || string(key) == `{"topic":`
}

// discard removes the temporary file. It has no effect after commit has renamed the file.
func (o *exportFile) discard() {
	_ = o.Close()
	_ = os.Remove(o.Name())
}

// commit syncs the temporary file and renames it to the export's path. If replaces is true, this overwrites an earlier export at that path.
// Otherwise commit first renames the earlier export, and returns its new name.
func (o *exportFile) commit(replaces bool) (kept string, err error) {
	if err := errors.Join(o.Sync(), o.Close()); err != nil {
		return "", err
	}
	if o.earlier != nil && o.earlier.Size() > 0 && !replaces {
		kept = o.unusedName(o.earlier.ModTime().UTC().Format("20060102T150405Z"))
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
		_ = dir.Sync() // not every file system can sync a directory
		_ = dir.Close()
	}
	return kept, nil
}

// salvage keeps the partial output of an export that failed with err, and returns the error to report. The partial output never replaces an
// earlier export. An empty output is not kept, because an empty file would suggest that there was nothing to export.
func (o *exportFile) salvage(err error) error {
	if info, bad := o.Stat(); bad != nil || info.Size() == 0 {
		return err
	}
	if o.earlier != nil && o.earlier.Size() > 0 {
		o.path = o.unusedName("incomplete")
		o.earlier = nil
	}
	if _, bad := o.commit(false); bad != nil {
		return errors.Join(err, bad)
	}
	return fmt.Errorf("%w; what was exported until then is in %s", err, o.path)
}

// unusedName returns a file name that doesn't exist yet. The name consists of the export's path, the suffix and, if needed, a number.
func (o *exportFile) unusedName(suffix string) string {
	name := o.path + "." + suffix
	for n := 2; ; n++ {
		if _, err := os.Lstat(name); err != nil {
			return name
		}
		name = fmt.Sprintf("%s.%s-%d", o.path, suffix, n)
	}
}
