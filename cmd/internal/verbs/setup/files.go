package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// outputFiles is the set of files that `lockstep init` writes: the configuration, its secrets and the load balancers' configurations. It
// keeps the secrets in a temporary folder, and moves all files into place only at the end.
type outputFiles struct {
	path        string // the configuration file's path
	secretsDir  string // the final folder of the secrets
	tempDir     string // the temporary folder; empty until makeTempDir has created it
	secretNames []string
	// others holds the texts of the further files that are written next to the configuration, keyed by their paths.
	others map[string]string
	force  bool
}

func newFiles(path string, force bool) (*outputFiles, error) {
	f := &outputFiles{path: path, others: map[string]string{}, force: force}
	f.secretsDir = f.siblingPath("secrets")
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		return nil, fmt.Errorf("%s is not a file: name one with --config", path)
	}
	return f, f.checkVacant(path)
}

// siblingPath returns the configuration's path with name in place of its extension. The shared prefix lets several configurations use the
// same folder.
func (f *outputFiles) siblingPath(name string) string {
	return strings.TrimSuffix(f.path, filepath.Ext(f.path)) + "-" + name
}

// addPlain adds a file without secrets, which commit will write next to the configuration. It returns the path that the file will have.
func (f *outputFiles) addPlain(name, text string) (string, error) {
	path := f.siblingPath(name)
	f.others[path] = text
	return path, f.checkVacant(path)
}

func (f *outputFiles) checkVacant(path string) error {
	if _, err := os.Lstat(path); !f.force && err == nil {
		return existsError(path)
	}
	return nil
}

func existsError(path string) error {
	return fmt.Errorf("%s exists: name another file with --config, or replace it with --force", path)
}

// makeTempDir creates the temporary folder, unless it exists. The folder is next to the configuration, so that its files can be moved by a
// rename.
func (f *outputFiles) makeTempDir() (err error) {
	if f.tempDir == "" {
		f.tempDir, err = os.MkdirTemp(filepath.Dir(f.path), ".lockstep-init-")
	}
	if perr, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("%s can't be written: %w", f.path, perr.Err)
	}
	return err
}

// addSecret writes a secret into the temporary folder, and returns the path that the secret will have after commit.
func (f *outputFiles) addSecret(name string, content []byte) (string, error) {
	path := filepath.Join(f.secretsDir, name)
	if err := errors.Join(f.checkVacant(path), f.makeTempDir()); err != nil {
		return "", err
	}
	if !slices.Contains(f.secretNames, name) {
		f.secretNames = append(f.secretNames, name)
	}
	return path, os.WriteFile(filepath.Join(f.tempDir, name), content, 0o600)
}

// commit moves all files into place. The configuration comes last, because a running Lockstep reloads it as soon as it changes.
func (f *outputFiles) commit(text string) error {
	if err := f.makeTempDir(); err != nil {
		return err
	}
	err := f.checkVacant(f.path)
	if err == nil && len(f.secretNames) > 0 {
		err = os.MkdirAll(f.secretsDir, 0o700)
	}
	for _, name := range f.secretNames {
		if err == nil {
			err = f.moveIntoPlace(filepath.Join(f.tempDir, name), filepath.Join(f.secretsDir, name))
		}
	}
	for path, text := range f.others {
		if err == nil {
			err = f.write(path, text)
		}
	}
	if err != nil {
		return err
	}
	return f.write(f.path, text)
}

func (f *outputFiles) write(path, text string) error {
	staged := filepath.Join(f.tempDir, "text")
	if err := os.WriteFile(staged, []byte(text), 0o644); err != nil {
		return err
	}
	return f.moveIntoPlace(staged, path)
}

// moveIntoPlace renames a file to its final path. Without --force, it first creates that path exclusively, so that it doesn't replace a
// file that has appeared in the meantime.
func (f *outputFiles) moveIntoPlace(from, to string) error {
	if !f.force {
		placeholder, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(err, fs.ErrExist) {
			return existsError(to)
		} else if err != nil {
			return err
		}
		_ = placeholder.Close()
	}
	return os.Rename(from, to)
}

func (f *outputFiles) discard() {
	if f.tempDir != "" {
		_ = os.RemoveAll(f.tempDir)
	}
}
