import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.net.URLEncoder;
import java.security.GeneralSecurityException;
import java.security.MessageDigest;
import java.security.Provider;
import java.security.Security;
import java.util.HexFormat;
import java.util.Locale;
import java.util.Map;
import java.util.StringJoiner;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import javax.security.auth.callback.CallbackHandler;
import javax.security.sasl.SaslException;
import javax.security.sasl.SaslServer;
import javax.security.sasl.SaslServerFactory;
import org.apache.kafka.common.security.plain.PlainLoginModule;

/**
 * Teaches a broker AWS_MSK_IAM without AWS. It verifies the signature (version 4) and the host. The principal is the id of the
 * access key, whose secret is that id behind the property iam.secret.
 */
public class MockIam extends PlainLoginModule implements SaslServerFactory {
    static final String MECHANISM = "AWS_MSK_IAM";

    static {
        Provider provider = new Provider("MockIam", "1", MECHANISM) {};
        provider.put("SaslServerFactory." + MECHANISM, "MockIam");
        Security.addProvider(provider);
    }

    public String[] getMechanismNames(Map<String, ?> props) {
        return new String[] {MECHANISM};
    }

    public SaslServer createSaslServer(String mechanism, String protocol, String host, Map<String, ?> props, CallbackHandler handler) {
        return new Server();
    }

    static byte[] hmac(byte[] key, String text) throws GeneralSecurityException {
        Mac mac = Mac.getInstance("HmacSHA256");
        mac.init(new SecretKeySpec(key, "HmacSHA256"));
        return mac.doFinal(text.getBytes(UTF_8));
    }

    static String hash(String text) throws GeneralSecurityException {
        return HexFormat.of().formatHex(MessageDigest.getInstance("SHA-256").digest(text.getBytes(UTF_8)));
    }

    static String signature(JsonNode login, String id, String scope) throws GeneralSecurityException {
        StringJoiner query = new StringJoiner("&");
        for (String name : "Action X-Amz-Algorithm X-Amz-Credential X-Amz-Date X-Amz-Expires X-Amz-SignedHeaders".split(" ")) {
            query.add(name + "=" + URLEncoder.encode(login.get(name.toLowerCase(Locale.ROOT)).asText(), UTF_8));
        }
        String request = "GET\n/\n" + query + "\nhost:127.0.0.1\n\nhost\n" + hash("");
        byte[] key = ("AWS4" + System.getProperty("iam.secret") + id).getBytes(UTF_8);
        for (String part : scope.split("/")) key = hmac(key, part);
        return HexFormat.of().formatHex(hmac(key, String.join("\n", "AWS4-HMAC-SHA256", login.get("x-amz-date").asText(), scope, hash(request))));
    }

    static class Server implements SaslServer {
        String user;

        public byte[] evaluateResponse(byte[] token) throws SaslException {
            try {
                JsonNode login = new ObjectMapper().readTree(token);
                String[] credential = login.get("x-amz-credential").asText().split("/", 2);
                if (!signature(login, credential[0], credential[1]).equals(login.get("x-amz-signature").asText())) {
                    throw new GeneralSecurityException("the signature is wrong");
                }
                user = credential[0];
                return "{\"version\":\"2020_10_22\",\"request-id\":\"1\"}".getBytes(UTF_8);
            } catch (IOException | GeneralSecurityException e) {
                throw new SaslException("access is denied", e);
            }
        }

        public String getMechanismName() { return MECHANISM; }
        public boolean isComplete() { return user != null; }
        public String getAuthorizationID() { return user; }
        public Object getNegotiatedProperty(String name) { return null; }
        public byte[] wrap(byte[] bytes, int from, int length) { throw new IllegalStateException(); }
        public byte[] unwrap(byte[] bytes, int from, int length) { throw new IllegalStateException(); }
        public void dispose() {}
    }
}
