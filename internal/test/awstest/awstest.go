// Package awstest keeps tests away from AWS and from the credentials of the machine on which they run. The SDK's chain
// of credentials ends at a metadata address, so a package whose tests can load a configuration, or start Lockstep,
// calls Isolate in its TestMain.
package awstest

import (
	"fmt"
	"os"
	"strings"
	"syscall"
)

// Environment returns settings with which the SDK reads none of the user's files, never asks the instance metadata
// service, and finds every endpoint at url.
func Environment(url string) map[string]string {
	return map[string]string{
		"AWS_EC2_METADATA_DISABLED":          "true",
		"AWS_EC2_METADATA_SERVICE_ENDPOINT":  url,
		"AWS_CONTAINER_CREDENTIALS_FULL_URI": url + "/container",
		"AWS_ENDPOINT_URL":                   url,
		"AWS_CONFIG_FILE":                    os.DevNull,
		"AWS_SHARED_CREDENTIALS_FILE":        os.DevNull,
		// The SDK builds the chain's clients before it reads AWS_ENDPOINT_URL, so they obey only their own variables.
		"AWS_ENDPOINT_URL_STS":      url,
		"AWS_ENDPOINT_URL_SSO":      url,
		"AWS_ENDPOINT_URL_SSO_OIDC": url,
		"AWS_ENDPOINT_URL_SIGNIN":   url,
	}
}

// Isolate replaces the AWS settings of this process, which its children inherit. Every endpoint is then a loopback port
// of this process that refuses connections. It panics if it can't, because the tests must not run then.
func Isolate() {
	port, err := holdPort()
	must(err)
	for _, setting := range os.Environ() {
		if name, _, _ := strings.Cut(setting, "="); strings.HasPrefix(name, "AWS_") {
			must(os.Unsetenv(name))
		}
	}
	for name, value := range Environment(fmt.Sprintf("http://127.0.0.1:%d", port)) {
		must(os.Setenv(name, value))
	}
}

// holdPort binds a port until the process ends. It doesn't listen, so it needs no goroutine that would count as a leak.
func holdPort() (int, error) {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return 0, err
	}
	syscall.CloseOnExec(fd)
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}); err != nil {
		return 0, err
	}
	addr, err := syscall.Getsockname(fd)
	if err != nil {
		return 0, err
	}
	return addr.(*syscall.SockaddrInet4).Port, nil
}

func must(err error) {
	if err != nil {
		panic(fmt.Errorf("keep the tests away from AWS: %w", err))
	}
}
