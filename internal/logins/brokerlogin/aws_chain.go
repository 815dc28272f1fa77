package brokerlogin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/aws"
	sdkhttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	sdkconfig "github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/smithy-go"
	"github.com/aws/smithy-go/logging"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/aws"

	"github.com/lockstep-kafka/lockstep/internal/kafka/clientid"
)

// awsChain is the SASL mechanism AWS_MSK_IAM with keys from the AWS SDK's default credential chain. The SDK looks for keys in the
// environment, through a web identity, in the shared files, at a container's endpoint, and at the instance metadata service. Each renewal
// builds the chain again, because the SDK reads its files only once.
type awsChain struct {
	profile string
	// forUser is true if Lockstep logs in on a client's behalf. The profile must then have its own keys or role, because the SDK would
	// otherwise give the client Lockstep's own role.
	forUser bool
	*credentialCache[aws.Auth]
}

func newAWSChain(profile string) *awsChain {
	return &awsChain{profile: profile, credentialCache: newCredentialCache[aws.Auth](0)}
}

// Name implements sasl.Mechanism.
func (*awsChain) Name() string { return "AWS_MSK_IAM" }

var mskRegion = regexp.MustCompile(`\.kafka(?:-serverless)?\.([a-z0-9-]+)\.amazonaws\.com`)

// Authenticate implements sasl.Mechanism.
func (c *awsChain) Authenticate(ctx context.Context, host string) (sasl.Session, []byte, error) {
	var region string
	if m := mskRegion.FindStringSubmatch(host); m != nil {
		region = m[1]
	}
	keys, err := c.get(ctx, func(ctx context.Context) (aws.Auth, time.Time, error) { return c.retrieve(ctx, region) })
	if err != nil {
		return nil, nil, err
	}
	return keys.AsManagedStreamingIAMMechanism().Authenticate(ctx, host)
}

// validate checks the SDK's settings and files, without requesting keys from any endpoint.
func (c *awsChain) validate() error {
	_, err := c.load(context.Background(), "")
	return err
}

// load builds the SDK's credential chain. Requests to STS use the given region if the SDK's settings have no region.
func (c *awsChain) load(ctx context.Context, region string) (sdk.Config, error) {
	client := sdkhttp.NewBuildableClient().WithTimeout(endpointTimeout).WithTransportOptions(func(t *http.Transport) {
		t.DisableKeepAlives = true
	})
	cfg, err := sdkconfig.LoadDefaultConfig(ctx,
		sdkconfig.WithSharedConfigProfile(c.profile), sdkconfig.WithDefaultRegion(region),
		sdkconfig.WithHTTPClient(client), sdkconfig.WithLogger(logging.Nop{}),
		sdkconfig.WithEndpointCredentialOptions(func(o *endpointcreds.Options) { o.HTTPClient = client }),
		// By default, the SDK gives each session of a role a new name. At a re-authentication, the broker would treat the new name as a
		// different principal.
		sdkconfig.WithAssumeRoleCredentialOptions(func(o *stscreds.AssumeRoleOptions) {
			o.RoleSessionName = cmp.Or(o.RoleSessionName, clientid.Main)
		}),
		sdkconfig.WithWebIdentityRoleCredentialOptions(func(o *stscreds.WebIdentityRoleOptions) {
			o.RoleSessionName = cmp.Or(o.RoleSessionName, clientid.Main)
		}),
		// The mode "auto" would query the instance metadata service while the settings are loaded.
		sdkconfig.WithDefaultsMode(sdk.DefaultsModeStandard),
		// credentialCache does the retries and renewals itself, so the SDK must report each failure and the true expiry.
		sdkconfig.WithRetryer(func() sdk.Retryer { return sdk.NopRetryer{} }),
		sdkconfig.WithCredentialsCacheOptions(func(o *sdk.CredentialsCacheOptions) { o.ExpiryWindow = 0 }),
	)
	if err != nil {
		return cfg, fmt.Errorf("the AWS settings in the environment or in the shared files can't be used: %w", err)
	}
	if c.forUser && !slices.ContainsFunc(cfg.ConfigSources, hasOwnKeys) {
		return cfg, fmt.Errorf("the AWS profile %q would give this user Lockstep's own role: "+
			"give it a role_arn, keys or a credential_process", c.profile)
	}
	return cfg, nil
}

// hasOwnKeys reports whether a source of the SDK's settings is a profile with its own role, keys or credential_process. For any other
// profile, the SDK falls back to the role of the container or the machine (resolveCredsFromProfile in config/resolve_credentials.go).
func hasOwnKeys(source any) bool {
	p, _ := source.(sdkconfig.SharedConfig)
	switch {
	case p.RoleARN != "":
		return true // The profile names a role of its own.
	case p.Source != nil:
		// The profile has a source_profile but no role. The SDK would use the source profile, which may fall back to the machine's role.
		return false
	}
	return p.Credentials.HasKeys() || p.CredentialProcess != ""
}

func (c *awsChain) retrieve(ctx context.Context, region string) (keys aws.Auth, ends time.Time, _ error) {
	cfg, err := c.load(ctx, region)
	if err != nil {
		return keys, ends, err
	}
	got, err := cfg.Credentials.Retrieve(ctx)
	if err != nil {
		return keys, ends, fmt.Errorf("AWS gave no keys (give Lockstep a role, or set sasl.aws.credentials_file): %w", redactAWSError(err))
	}
	// If AWS can't renew a role's keys, it keeps accepting the expired keys. So an expiry in the past is treated as unknown.
	if got.CanExpire && got.Expires.After(time.Now()) {
		ends = got.Expires
	}
	return aws.Auth{AccessKey: got.AccessKeyID, SecretKey: got.SecretAccessKey, SessionToken: got.SessionToken}, ends, nil
}

// redactAWSError removes an endpoint's free text and a credential_process's output from an error, because both may contain secrets.
func redactAWSError(err error) error {
	var (
		call    *smithy.OperationError
		refusal smithy.APIError
	)
	switch {
	case errors.As(err, new(*processcreds.ProviderError)):
		return errors.New("the profile's credential_process failed, or printed no keys: run it by hand")
	case errors.As(err, &call) && errors.As(err, &refusal):
		return fmt.Errorf("%s answers %s with %.60q", call.Service(), call.Operation(), refusal.ErrorCode())
	case errors.As(err, &refusal):
		return fmt.Errorf("the container's endpoint answers with %.60q", refusal.ErrorCode())
	}
	return err
}
