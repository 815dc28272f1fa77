package main

import (
	"context"
	"debug/buildinfo"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// binary is Lockstep, compiled for one platform.
type binary struct {
	os, arch, path string
	data           []byte
	info           *buildinfo.BuildInfo
}

func (r *release) compileAll(ctx context.Context) ([]*binary, error) {
	all := []*binary{
		{os: "linux", arch: "amd64"},
		{os: "linux", arch: "arm64"},
		{os: "darwin", arch: "amd64"},
		{os: "darwin", arch: "arm64"},
	}
	for _, b := range all {
		fmt.Printf("Compiling for %s/%s.\n", b.os, b.arch)
		b.path = filepath.Join(r.work, b.os+"-"+b.arch)
		// These settings override whatever the builder's environment could change in the bytes.
		env := []string{
			"GOOS=" + b.os, "GOARCH=" + b.arch, "CGO_ENABLED=0", "GOAMD64=v1", "GOARM64=v8.0",
			"GOFLAGS=-mod=readonly", "GOWORK=off", "GOEXPERIMENT=", "GOFIPS140=off",
		}
		_, err := r.run(ctx, env, "go", "build", "-trimpath", "-buildvcs=false",
			"-ldflags", "-s -w -X "+module+"/internal/version.Version="+r.version.described, "-o", b.path, "./cmd/lockstep")
		if err != nil {
			return nil, err
		}
		b.data, err = os.ReadFile(b.path)
		if err != nil {
			return nil, err
		}
		b.info, err = buildinfo.ReadFile(b.path)
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// run runs a program in the repository and returns its output.
func (r *release) run(ctx context.Context, env []string, name string, args ...string) ([]byte, error) {
	cmd := exec.CommandContext(ctx, name, args...)
	cmd.Dir = r.root
	cmd.Stderr = os.Stderr
	cmd.Env = append(cmd.Environ(), env...)
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", cmd, err)
	}
	return out, nil
}
