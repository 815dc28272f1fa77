package report

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// The published results of a mode are the file MODE.json with a whole run, and the folder MODE with later runs of selected scenarios.

// Publish stores the run in the folder results, and returns its file. A whole run replaces all earlier results of its mode.
func (r *Run) Publish(results string) (string, error) {
	selections := filepath.Join(results, r.Mode)
	if r.Only != "" {
		var names []string
		for _, s := range r.Scenarios {
			names = append(names, s.Name)
		}
		path := filepath.Join(selections, strings.Join(names, "+")+".json")
		return path, r.Save(path)
	}
	path := selections + ".json"
	err := r.Save(path)
	if err != nil {
		return "", err
	}
	return path, os.RemoveAll(selections)
}

// Published returns the runs of some modes that the folder results has.
func Published[Mode ~string](results string, modes ...Mode) ([]*Run, error) {
	var runs []*Run
	for _, mode := range modes {
		whole, err := Load(filepath.Join(results, string(mode)+".json"))
		if err == nil {
			runs = append(runs, whole)
		} else if !errors.Is(err, os.ErrNotExist) {
			return nil, err
		}
		selections, err := LoadAll(filepath.Join(results, string(mode)))
		if err != nil {
			return nil, err
		}
		runs = append(runs, selections...)
	}
	return runs, nil
}

// LoadAll returns every run in a folder. git keeps no empty folder, so the folder may be missing.
func LoadAll(dir string) ([]*Run, error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, fmt.Errorf("results: %w", err)
	}
	var runs []*Run
	for _, e := range entries {
		run, err := Load(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		runs = append(runs, run)
	}
	return runs, nil
}
