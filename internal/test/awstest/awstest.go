// Package awstest keeps tests away from AWS and from the credentials of the machine on which they run. When the AWS SDK finds no other
// credentials, it contacts a metadata address. So if a package's tests can load a configuration or start Lockstep, the package calls
// Isolate in its TestMain.
package awstest

import (
	"fmt"
	"os"
	"strings"
	"syscall"
)

// Environment returns environment variables that isolate the AWS SDK. With these variables, the SDK reads none of the user's files, never
// contacts the instance metadata service, and uses url for every endpoint.
func Environment(url string) map[string]string {
	return map[string]string{
		"AWS_EC2_METADATA_DISABLED":          "true",
		"AWS_EC2_METADATA_SERVICE_ENDPOINT":  url,
		"AWS_CONTAINER_CREDENTIALS_FULL_URI": url + "/container",
		"AWS_ENDPOINT_URL":                   url,
		"AWS_CONFIG_FILE":                    os.DevNull,
		"AWS_SHARED_CREDENTIALS_FILE":        os.DevNull,
		// The SDK builds its clients for credentials before it reads AWS_ENDPOINT_URL, so each of these clients needs its own variable.
		"AWS_ENDPOINT_URL_STS":      url,
		"AWS_ENDPOINT_URL_SSO":      url,
		"AWS_ENDPOINT_URL_SSO_OIDC": url,
		"AWS_ENDPOINT_URL_SIGNIN":   url,
	}
}

// Isolate replaces the AWS environment variables of this process, and so of its child processes. Every AWS endpoint is then a loopback port
// that this process has reserved and that refuses connections. Isolate panics on an error, because the tests must not run without this
// protection.
func Isolate() {
	port, err := reservePort()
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

// reservePort binds a port until the process ends. It doesn't listen on the port, so it needs no goroutine, which a leak check would
// report.
func reservePort() (int, error) {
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
