package verify

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/lockstep-kafka/lockstep/internal/kafka/partkey"
)

// resumeState is the JSON content of the file in which `lockstep verify` saves its progress, so that a later run can continue from there.
type resumeState struct {
	Version     int                           `json:"version"`
	Source      string                        `json:"source_cluster"`
	Destination string                        `json:"destination_cluster"`
	Partitions  map[string]*partitionProgress `json:"partitions"` // keyed by topic and partition
}

// partitionProgress says up to which offset a partition was found equal on both clusters. It is saved in a file, so that a later run of
// `lockstep verify` can continue from that offset.
type partitionProgress struct {
	SourceTopic      string      `json:"source_topic_id"`
	DestinationTopic string      `json:"destination_topic_id"`
	Next             int64       `json:"next"` // all offsets below Next were compared
	Epochs           epochRanges `json:"epochs"`
}

const (
	stateVersion = 1
	saveEvery    = 5 * time.Second
)

// resumeFile keeps the progress of a `lockstep verify` run, and saves it to a file periodically so that a later run can continue. A nil
// resumeFile does nothing.
type resumeFile struct {
	path string

	mu    sync.Mutex
	state resumeState
	saved time.Time
	err   error // the error of the last save
}

// openResumeFile reads the resume file, or creates it if it doesn't exist. It returns nil if path is empty.
func openResumeFile(path, source, destination string) (*resumeFile, error) {
	if path == "" {
		return nil, nil
	}
	k := &resumeFile{path: path, saved: time.Now()}
	k.state = resumeState{Version: stateVersion, Source: source, Destination: destination, Partitions: map[string]*partitionProgress{}}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return k, k.save() // report an unwritable path now, not after hours
	}
	if err != nil {
		return nil, fmt.Errorf("resume file: %w", err)
	}
	var was resumeState
	if err := json.Unmarshal(b, &was); err != nil {
		return nil, fmt.Errorf("resume file %s is not one of lockstep verify: name another one, or remove it: %w", path, err)
	}
	switch {
	case was.Version != stateVersion:
		return nil, fmt.Errorf("resume file %s is of version %d, this program writes %d: remove it to start over",
			path, was.Version, stateVersion)
	case was.Source != source || was.Destination != destination:
		return nil, fmt.Errorf("resume file %s is of the clusters %s and %s, these are %s and %s: name another one",
			path, was.Source, was.Destination, source, destination)
	}
	for name, p := range was.Partitions {
		if p != nil {
			k.state.Partitions[name] = p
		}
	}
	return k, nil
}

// progressOf returns a partition's saved progress, or nil if no progress was saved for these topic ids.
func (k *resumeFile) progressOf(at partkey.Key, source, destination string) *partitionProgress {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	p := k.state.Partitions[at.String()]
	if p == nil || p.SourceTopic != source || p.DestinationTopic != destination {
		return nil
	}
	c := *p
	return &c
}

// setProgress stores a partition's progress, and saves the file periodically.
func (k *resumeFile) setProgress(at partkey.Key, p partitionProgress) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	p.Epochs = append(epochRanges(nil), p.Epochs...)
	k.state.Partitions[at.String()] = &p
	if time.Since(k.saved) >= saveEvery {
		k.saveLocked()
	}
}

func (k *resumeFile) save() error {
	if k == nil {
		return nil
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	k.saveLocked()
	return k.err
}

// saveLocked replaces the file atomically.
func (k *resumeFile) saveLocked() {
	k.saved = time.Now()
	k.err = nil
	b, err := json.MarshalIndent(&k.state, "", " ")
	if err == nil {
		err = replaceFile(k.path, append(b, '\n'))
	}
	if err != nil {
		k.err = fmt.Errorf("resume file: %w", err)
	}
}

func replaceFile(path string, b []byte) (err error) {
	dir := filepath.Dir(path)
	f, err := os.CreateTemp(dir, "."+filepath.Base(path)+".*")
	if err != nil {
		return err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, os.Remove(f.Name()))
		}
	}()
	_, err = f.Write(b)
	if err == nil {
		err = f.Sync()
	}
	err = errors.Join(err, f.Close())
	if err != nil {
		return err
	}
	err = os.Rename(f.Name(), path)
	if err != nil {
		return err
	}
	d, err := os.Open(dir)
	if err != nil {
		return nil // the file is written, although it may not survive a power cut
	}
	_ = d.Sync()
	return d.Close()
}
