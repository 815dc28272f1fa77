package brokerlogin

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/sasl/aws"

	"github.com/lockstep-kafka/lockstep/internal/config"
)

// awsKeys reads the keys in the file that the configuration names.
func awsKeys(c config.AWS) (a aws.Auth, err error) {
	text, err := ReadSecret("sasl.aws.credentials_file", c.CredentialsFile)
	if err != nil {
		return aws.Auth{}, err
	}
	profile := cmp.Or(c.Profile, "default")
	section := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if name, ok := strings.CutPrefix(line, "["); ok {
			section = strings.TrimSpace(strings.TrimSuffix(name, "]"))
			continue
		}
		key, value, ok := strings.Cut(line, "=")
		if !ok || section != profile {
			continue // The line is not a setting of this profile.
		}
		if strings.HasPrefix(line, "#") || strings.HasPrefix(line, ";") {
			continue // The setting is commented out.
		}
		value = strings.TrimSpace(value)
		switch strings.TrimSpace(key) {
		case "aws_access_key_id":
			a.AccessKey = value
		case "aws_secret_access_key":
			a.SecretKey = value
		case "aws_session_token":
			a.SessionToken = value
		}
	}
	if a.AccessKey == "" || a.SecretKey == "" {
		return aws.Auth{}, fmt.Errorf("sasl.aws.credentials_file: section [%s] of %s has no aws_access_key_id and aws_secret_access_key",
			profile, c.CredentialsFile)
	}
	return a, nil
}
