package main

import (
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"path"

	"github.com/opencontainers/go-digest"
	"github.com/opencontainers/image-spec/specs-go"
	oci "github.com/opencontainers/image-spec/specs-go/v1"
	"golang.org/x/crypto/x509roots/fallback/bundle"
)

const imageUser = 65532

// layout collects the files of an OCI image layout.
type layout struct {
	files []file
	err   error
}

func (l *layout) keep(data []byte, err error) []byte {
	l.err = errors.Join(l.err, err)
	return data
}

func (l *layout) json(v any) []byte { return l.keep(json.Marshal(v)) }

func (l *layout) add(name string, data []byte) {
	l.files = append(l.files, file{name: name, mode: 0o644, data: data})
}

func (l *layout) blob(mediaType string, data []byte) oci.Descriptor {
	d := digest.FromBytes(data)
	l.add("blobs/sha256/"+d.Encoded(), data)
	return oci.Descriptor{MediaType: mediaType, Digest: d, Size: int64(len(data))}
}

// image makes one image for all architectures. It starts like the image of deploy/Dockerfile.
func (r *release) image(binaries []*binary, shared []file) ([]byte, error) {
	base := []file{
		{name: "etc/ssl/certs/ca-certificates.crt", mode: 0o644, data: authorities()},
		{name: "etc/lockstep", mode: fs.ModeDir | 0o755},
		{name: "run/lockstep", mode: fs.ModeDir | 0o755},
	}
	for _, f := range shared {
		if path.Dir(f.installed) == docDir { // the licences
			base = append(base, file{name: f.installed[1:], mode: f.mode, data: f.data})
		}
	}
	config := oci.ImageConfig{
		User:       fmt.Sprintf("%d:%d", imageUser, imageUser),
		Entrypoint: []string{"/lockstep"},
		Cmd:        []string{"serve", "--config", configPath, "--handover", "/run/lockstep/handover.sock", "--stay-after-handover"},
		// With these two, a plain `lockstep status` works inside the container.
		Env:        []string{"PATH=/"},
		WorkingDir: path.Dir(configPath),
		Labels: map[string]string{
			oci.AnnotationTitle: "lockstep", oci.AnnotationDescription: summary, oci.AnnotationSource: homepage,
			oci.AnnotationVersion: r.version.String(), oci.AnnotationLicenses: licence,
		},
	}
	var l layout
	index := oci.Index{Versioned: specs.Versioned{SchemaVersion: 2}, MediaType: oci.MediaTypeImageIndex}
	for _, b := range binaries {
		platform := oci.Platform{OS: b.os, Architecture: b.arch}
		layer := l.keep(r.tar("", append([]file{{name: "lockstep", mode: 0o755, data: b.data}}, base...)))
		manifest := l.blob(oci.MediaTypeImageManifest, l.json(oci.Manifest{
			Versioned: index.Versioned, MediaType: oci.MediaTypeImageManifest,
			Config: l.blob(oci.MediaTypeImageConfig, l.json(oci.Image{
				Created: &r.time, Platform: platform, Config: config,
				RootFS: oci.RootFS{Type: "layers", DiffIDs: []digest.Digest{digest.FromBytes(layer)}},
			})),
			Layers: []oci.Descriptor{l.blob(oci.MediaTypeImageLayerGzip, l.keep(gzipped(layer)))},
		}))
		manifest.Platform = &platform
		index.Manifests = append(index.Manifests, manifest)
	}
	top := l.blob(oci.MediaTypeImageIndex, l.json(index))
	top.Annotations = map[string]string{
		oci.AnnotationRefName:      r.version.String(),
		"io.containerd.image.name": "localhost/lockstep:" + r.version.String(),
	}
	index.Manifests = []oci.Descriptor{top}
	l.add(oci.ImageIndexFile, l.json(index))
	l.add(oci.ImageLayoutFile, l.json(oci.ImageLayout{Version: oci.ImageLayoutVersion}))
	if l.err != nil {
		return nil, l.err
	}
	return r.tar("", l.files)
}

// authorities returns Mozilla's root certificates from a pinned module, because the builder's own differ from machine
// to machine and may include private ones. It leaves out roots with a restriction that PEM can't express.
func authorities() (out []byte) {
	for root := range bundle.Roots() {
		if root.Constraint == nil {
			out = append(out, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate})...)
		}
	}
	return out
}
