import java.io.IOException;

/** A proxy on a free port, with servers of its own. */
record DevProxy(Process process, String address) implements AutoCloseable {
  static final String PROGRAM = System.getProperty("redlock.proxy", "redlock-proxy");

  static DevProxy start() throws IOException {
    var command = new ProcessBuilder(PROGRAM, "dev", "--listen", "127.0.0.1:0");
    Process process = command.redirectError(ProcessBuilder.Redirect.INHERIT).start();
    var line = process.inputReader().lines().filter(it -> it.contains(" listening ")).findFirst();
    String listening = line.orElseThrow(() -> new IOException("the proxy has not started"));
    return new DevProxy(process, listening.strip().split(" +")[1]);
  }

  @Override
  public void close() {
    process.destroy();
    process.onExit().join();
  }
}
