import java.io.*;
import java.net.*;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.*;
import javax.net.ssl.*;
import javax.security.auth.Subject;
import javax.security.auth.callback.*;
import javax.security.auth.login.*;
import org.apache.kafka.clients.admin.AdminClientConfig;
import org.apache.kafka.common.security.JaasContext;
import org.apache.kafka.common.security.authenticator.SaslClientCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.*;
import org.apache.kafka.common.security.ssl.DefaultSslEngineFactory;
import org.apache.kafka.common.utils.Utils;

/** Answers each line of tab-separated words with a line that begins with "ok " or "refused ". */
public class Logins {
    public static void main(String[] args) throws IOException {
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        PrintStream out = new PrintStream(new FileOutputStream(FileDescriptor.out), true, StandardCharsets.UTF_8);
        System.setOut(System.err);
        for (String line; (line = in.readLine()) != null; ) {
            String[] w = line.split("\t", -1);
            try {
                out.println("ok " + switch (w[0]) {
                    case "dial" -> handshake(factory(w[1]).createClientSslEngine(w[3], 9093, (String) configs(w[1]).get("ssl.endpoint.identification.algorithm")), w[2]);
                    case "accept" -> handshake(factory(w[1]).createServerSslEngine("client.test", 9093), w[2]);
                    case "user" -> user(w[1], w[2]);
                    case "token" -> token(w[1]);
                    case "realms" -> realms(w[1], w[2]);
                    default -> throw new Error(w[0]);
                });
            } catch (Exception e) {
                StringBuilder why = new StringBuilder("refused");
                for (Throwable t = e; t != null; t = t.getCause()) why.append(" ").append(t);
                out.println(why.toString().replace('\n', ' '));
            }
        }
    }

    static Map<String, Object> configs(String file) throws IOException {
        Properties p = Utils.loadProps(file);
        Map<String, Object> configs = new HashMap<>(new AdminClientConfig(p).values());
        configs.put("ssl.client.auth", "required");
        return configs;
    }

    static final Map<String, DefaultSslEngineFactory> FACTORIES = new HashMap<>();

    static DefaultSslEngineFactory factory(String file) throws IOException {
        if (!FACTORIES.containsKey(file)) {
            DefaultSslEngineFactory f = new DefaultSslEngineFactory();
            f.configure(configs(file));
            FACTORIES.put(file, f);
        }
        return FACTORIES.get(file);
    }

    /** Does the engine's side of a handshake with whoever listens at a port of this machine. */
    static String handshake(SSLEngine engine, String port) throws IOException {
        try (Socket s = new Socket(InetAddress.getByName("127.0.0.1"), Integer.parseInt(port))) {
            s.setTcpNoDelay(true);
            DataInputStream in = new DataInputStream(s.getInputStream());
            ByteBuffer buffer = ByteBuffer.allocate(1 << 17);
            engine.beginHandshake();
            while (true) {
                buffer.clear();
                switch (engine.getHandshakeStatus()) {
                    case NEED_TASK -> engine.getDelegatedTask().run();
                    case NEED_WRAP -> {
                        engine.wrap(ByteBuffer.allocate(0), buffer);
                        s.getOutputStream().write(buffer.array(), 0, buffer.position());
                    }
                    case NEED_UNWRAP -> {
                        ByteBuffer record = ByteBuffer.allocate(1 << 17);
                        in.readFully(record.array(), 0, 5);
                        int size = record.getShort(3) & 0xffff;
                        in.readFully(record.array(), 5, size);
                        engine.unwrap(record.limit(5 + size), buffer);
                    }
                    default -> {
                        String peer = engine.getSession().getPeerPrincipal().getName();
                        s.shutdownOutput();
                        in.readAllBytes(); // a close with unread bytes would reset the connection
                        return peer;
                    }
                }
            }
        }
    }

    /** Returns the user and the password that PLAIN and SCRAM would send. */
    static String user(String file, String jaasFile) throws Exception {
        System.setProperty("java.security.auth.login.config", jaasFile);
        Configuration.setConfiguration(null);
        JaasContext context = JaasContext.loadClientContext(configs(file));
        LoginContext login = new LoginContext(context.name(), null, null, context.configuration());
        login.login();
        NameCallback name = new NameCallback("name");
        PasswordCallback password = new PasswordCallback("password", false);
        Subject.doAs(login.getSubject(), (java.security.PrivilegedExceptionAction<Void>) () -> {
            new SaslClientCallbackHandler().handle(new Callback[] {name, password});
            return null;
        });
        return name.getName() + " " + new String(password.getPassword());
    }

    static String token(String file) throws Exception {
        Map<String, Object> configs = configs(file);
        System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", (String) configs.get("sasl.oauthbearer.token.endpoint.url"));
        OAuthBearerLoginCallbackHandler handler = new OAuthBearerLoginCallbackHandler();
        handler.configure(configs, "OAUTHBEARER", JaasContext.loadClientContext(configs).configurationEntries());
        OAuthBearerTokenCallback token = new OAuthBearerTokenCallback();
        handler.handle(new Callback[] {token});
        handler.close();
        return token.token().value();
    }

    /** Returns the default realm, its KDCs and a host's realm. Kafka leaves krb5.conf to these classes of the JDK. */
    static String realms(String file, String host) throws Exception {
        System.setProperty("java.security.krb5.conf", file);
        Class<?> type = Class.forName("sun.security.krb5.Config");
        type.getMethod("refresh").invoke(null);
        Object config = type.getMethod("getInstance").invoke(null);
        // The methods that build on these two would ask DNS for what is missing.
        Object realm = type.getMethod("get", String[].class).invoke(config, (Object) new String[] {"libdefaults", "default_realm"});
        Object kdcs = type.getMethod("getAll", String[].class).invoke(config, (Object) new String[] {"realms", (String) realm, "kdc"});
        var map = Class.forName("sun.security.krb5.PrincipalName").getDeclaredMethod("mapHostToRealm", String.class);
        map.setAccessible(true);
        return realm + " at " + kdcs + ", broker in " + Objects.requireNonNullElse(map.invoke(null, host), realm);
    }
}
