package redlock.proxy;

import static java.nio.charset.StandardCharsets.UTF_8;

import io.lettuce.core.RedisURI;
import io.lettuce.core.SslOptions;
import java.io.File;
import java.net.URI;
import java.net.URLDecoder;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import javax.net.ssl.SNIHostName;
import javax.net.ssl.SSLParameters;

/** The address of one proxy, with its credentials and certificates. */
record Endpoint(RedisURI uri, SslOptions tls) {
  private static final Pattern UNIX = Pattern.compile("unix:(?://)?(/[^/?][^?]*)");
  private static final String HOST_AND_PORT = "[^,@/]+:\\d+";
  /** A comma that no address follows may be part of a password. */
  private static final Pattern SEPARATOR =
      Pattern.compile(",(?=\\s*([\\w+-]+:/|" + HOST_AND_PORT + "\\s*(,|$)))");

  Endpoint {
    if (uri.getDatabase() != 0) {
      throw new IllegalArgumentException(
          "all databases share the same locks: remove the database from the proxy's address,"
              + " and begin the locks' names with a prefix instead");
    }
  }

  /** Parses a value of REDLOCK_PROXY_URL. */
  static Stream<Endpoint> parseList(String list) {
    return SEPARATOR.splitAsStream(list).map(String::strip).map(Endpoint::parse);
  }

  private static Endpoint parse(String address) {
    Matcher unix = UNIX.matcher(address);
    if (unix.matches()) {
      return new Endpoint(RedisURI.Builder.socket(unix.group(1)).build(), SslOptions.create());
    }

    RedisURI uri;
    Map<String, String> options;
    try {
      URI url = URI.create(address.matches(HOST_AND_PORT) ? "redis://" + address : address);
      // Lettuce would take a malformed authority for a host name, and log it.
      uri = RedisURI.create(requireHost(url));
      options = uri.isSsl() ? options(url) : Map.of();
    } catch (IllegalArgumentException e) {
      // Its message may contain the password.
      throw new IllegalArgumentException(
          "a proxy's address is host:port, redis[s]://[[user]:password@]host:port or unix:/path");
    }

    if ("true".equals(options.get("insecure_skip_verify"))) {
      uri.setVerifyPeer(false);
    }
    return new Endpoint(uri, tls(options));
  }

  private static URI requireHost(URI uri) {
    // URI has no host if the name contains an underscore, which is common among containers.
    boolean isParsed = uri.getHost() != null || uri.getRawAuthority() == null;
    if (!isParsed && !uri.getRawAuthority().matches("(.*@)?[\\w.-]+(:\\d+)?")) {
      throw new IllegalArgumentException();
    }
    return uri;
  }

  private static Map<String, String> options(URI url) {
    Map<String, String> options = new HashMap<>();
    for (String option : Objects.toString(url.getRawQuery(), "").split("&")) {
      String[] parts = option.split("=", 2);
      if (parts.length == 2) {
        // URLDecoder is for forms, in which a plus sign is a space.
        options.put(parts[0], URLDecoder.decode(parts[1].replace("+", "%2B"), UTF_8));
      }
    }
    return options;
  }

  private static SslOptions tls(Map<String, String> options) {
    SslOptions.Builder tls = SslOptions.builder();
    if (options.containsKey("ca_file")) {
      tls.trustManager(file(options, "ca_file"));
    }
    if (options.containsKey("cert_file") || options.containsKey("key_file")) {
      tls.keyManager(file(options, "cert_file"), file(options, "key_file"), null);
    }
    if (options.containsKey("server_name")) {
      var name = new SNIHostName(options.get("server_name"));
      tls.sslParameters(() -> expecting(name));
    }
    return tls.build();
  }

  private static File file(Map<String, String> options, String name) {
    var file = new File(options.getOrDefault(name, ""));
    if (!file.isFile() || !file.canRead()) {
      throw new IllegalArgumentException(name + " must name a readable PEM file: '" + file + "'");
    }
    return file;
  }

  private static SSLParameters expecting(SNIHostName name) {
    var parameters = new SSLParameters();
    parameters.setServerNames(List.of(name));
    return parameters;
  }
}
