package main

import (
	"archive/tar"
	"bytes"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"

	"github.com/klauspost/compress/gzip"
)

// file is a file or, by its mode, an empty folder.
type file struct {
	name      string // in an archive
	installed string // in a package
	mode      fs.FileMode
	data      []byte
}

// tar packs the files under prefix, with their parent folders. Empty folders are there to be written to, so they belong
// to the image's user; everything else belongs to root.
func (r *release) tar(prefix string, files []file) ([]byte, error) {
	var buf bytes.Buffer
	w := tar.NewWriter(&buf)
	have := map[string]bool{}
	for _, f := range files {
		name := path.Join(prefix, f.name)
		for i, c := range name {
			if dir := name[:i+1]; c == '/' && !have[dir] {
				have[dir] = true
				if err := w.WriteHeader(&tar.Header{Name: dir, Typeflag: tar.TypeDir, Mode: 0o755, ModTime: r.time}); err != nil {
					return nil, err
				}
			}
		}
		h := &tar.Header{Name: name, Mode: int64(f.mode.Perm()), Size: int64(len(f.data)), ModTime: r.time}
		if f.mode.IsDir() {
			h.Name = name + "/"
			h.Typeflag = tar.TypeDir
			h.Uid = imageUser
			h.Gid = imageUser
		}
		if err := w.WriteHeader(h); err != nil {
			return nil, err
		}
		if _, err := w.Write(f.data); err != nil {
			return nil, err
		}
	}
	err := w.Close()
	return buf.Bytes(), err
}

func (r *release) tarGz(prefix string, files []file) ([]byte, error) {
	data, err := r.tar(prefix, files)
	if err != nil {
		return nil, err
	}
	return gzipped(data)
}

func gzipped(data []byte) ([]byte, error) {
	var buf bytes.Buffer
	w := gzip.NewWriter(&buf)
	if _, err := w.Write(data); err != nil {
		return nil, err
	}
	err := w.Close()
	return buf.Bytes(), err
}

// chart packs the Helm chart with this version, which is also the image's tag.
func (r *release) chart() ([]byte, error) {
	dir := os.DirFS(filepath.Join(r.root, "deploy/helm/lockstep"))
	var files []file
	err := fs.WalkDir(dir, ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := fs.ReadFile(dir, name)
		if name == "Chart.yaml" {
			data = regexp.MustCompile(`(?m)^(version|appVersion): .*`).ReplaceAll(data, []byte("$1: "+r.version.String()))
		}
		files = append(files, file{name: name, mode: 0o644, data: data})
		return err
	})
	if err != nil {
		return nil, err
	}
	return r.tarGz("lockstep", files)
}
