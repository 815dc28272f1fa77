package config

import (
	"net/url"
	"reflect"
	"regexp"
	"strings"
)

// mechanisms lists the SASL mechanisms that Lockstep's own connections can use.
var mechanisms = []string{"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER", "GSSAPI", "AWS_MSK_IAM"}

var (
	envName      = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)
	extensionKey = regexp.MustCompile(`^[A-Za-z]+$`)
	extensionVal = regexp.MustCompile(`^[\x20-\x7e\t]+$`)
)

// check validates the settings. Its messages never quote a value that may be a misplaced secret.
func (s SASL) check(key string, bad reportFunc) {
	all := strings.Join(mechanisms[:len(mechanisms)-1], ", ") + " or " + mechanisms[len(mechanisms)-1]
	switch {
	case s.Mechanism == "":
		if !reflect.ValueOf(s).IsZero() {
			bad(key+".mechanism", "is missing: write %s", all)
		}
		return
	case !oneOf(s.Mechanism, mechanisms...):
		bad(key+".mechanism", "%q is not supported: write %s", s.Mechanism, all)
		return
	}
	switch s.Mechanism {
	case "GSSAPI":
		s.checkKerberos(key, bad)
	case "OAUTHBEARER", "AWS_MSK_IAM":
		if s.Username+s.PasswordFile+s.PasswordEnv != "" {
			bad(key, "username and password are not for %s: remove them", s.Mechanism)
		}
	default:
		if s.Username == "" {
			bad(key+".username", "is missing")
		}
		checkSecretSource(key, "password", s.PasswordFile, s.PasswordEnv, bad)
	}
	if s.Mechanism == "OAUTHBEARER" {
		s.OAuth.check(key+".oauth", bad)
	} else if !reflect.ValueOf(s.OAuth).IsZero() {
		bad(key+".oauth", "is only for OAUTHBEARER: remove it, or change mechanism")
	}
	if s.Mechanism != "AWS_MSK_IAM" && s.AWS != (AWS{}) {
		bad(key+".aws", "is only for AWS_MSK_IAM: remove it, or change mechanism")
	}
	if s.Mechanism != "GSSAPI" && s.Kerberos != (Kerberos{}) {
		bad(key+".kerberos", "is only for GSSAPI: remove it, or change mechanism")
	}
}

func (o OAuth) check(key string, bad reportFunc) {
	if (o.TokenFile == "") == (o.TokenURL == "") {
		bad(key, "needs one of token_file and token_url")
		return
	}
	for k, v := range o.Extensions {
		switch {
		case !extensionKey.MatchString(k) || strings.EqualFold(k, "auth"):
			bad(key+".extensions", "%q is no name of an extension: letters only, and not auth", k)
		case !extensionVal.MatchString(v):
			bad(key+".extensions", "the value of %s is empty or has control characters", k)
		}
	}
	if o.TokenFile != "" {
		if o.ClientID+o.ClientSecretFile+o.ClientSecretEnv+o.Scope+o.Audience+o.CAFile != "" {
			bad(key, "client_id, client_secret_*, scope, audience and ca_file go with token_url, not with token_file")
		}
		return
	}
	switch u, err := url.Parse(o.TokenURL); {
	case err != nil || u.Host == "" || !oneOf(u.Scheme, "http", "https"):
		bad(key+".token_url", "is no URL of the form https://host/path")
	case u.User != nil:
		bad(key+".token_url", "has credentials in it: use client_id and client_secret_file")
	case u.Scheme == "http" && !isLoopback(u.Hostname()):
		bad(key+".token_url", "would send the client secret and get the token unencrypted: use https")
	}
	if o.ClientID == "" {
		bad(key+".client_id", "is missing")
	}
	checkSecretSource(key, "client_secret", o.ClientSecretFile, o.ClientSecretEnv, bad)
}

// checkSecretSource checks that a secret comes either from a file or from an environment variable, and that the variable's name is valid.
func checkSecretSource(key, name, file, env string, bad reportFunc) {
	if (file == "") == (env == "") {
		bad(key, "needs one of %s_file and %s_env", name, name)
	}
	if env != "" && !envName.MatchString(env) {
		bad(key+"."+name+"_env", "is no name of an environment variable (the secret itself must not stand here)")
	}
}
