// Runs one Spark task in Node.js (executor.ts): it starts the bundle, and answers its requests for input, for files
// and for shuffling output. The records are opaque to Spark, apart from the number of their partition.
//
// Invariants:
// 1. A task succeeds only if Node.js has said that it is finished. Any other end of the process fails the task.
// 2. When a task ends, the process loses its standard input, which makes it clean up and exit.
package quorate;

import java.io.File;
import java.io.IOException;
import java.lang.invoke.MethodHandle;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Iterator;
import java.util.List;
import org.apache.hadoop.io.IOUtils;
import org.apache.spark.SparkConf;
import org.apache.spark.SparkEnv;
import org.apache.spark.SparkFiles;
import org.apache.spark.TaskContext;
import org.apache.spark.api.java.function.PairFlatMapFunction;
import org.apache.spark.util.SerializableConfiguration;
import org.apache.spark.util.TaskCompletionListener;
import org.apache.spark.util.Utils;
import scala.Tuple2;

public class NodeTask implements PairFlatMapFunction {
  private static final long serialVersionUID = 1L;
  private static final int BATCH_BYTES = 1024 * 1024;
  /** The channel gets its own descriptor, so that nothing that Node.js prints can be mistaken for a message. */
  private static final String SCRIPT = "exec \"$@\" 3>&1 1>&2";

  final String bundle;
  final String driverNode;
  final byte[] settings;
  final SerializableConfiguration configuration;

  public NodeTask(String bundle, String driverNode, byte[] settings, SerializableConfiguration configuration) {
    this.bundle = bundle;
    this.driverNode = driverNode;
    this.settings = settings;
    this.configuration = configuration;
  }

  public Iterator call(Object input) throws IOException {
    SparkAttempt attempt = new SparkAttempt(this, (Iterator) input);
    TaskContext.get().addTaskCompletionListener((TaskCompletionListener) attempt);
    return attempt;
  }

  /**
   * To compile a call, Janino loads the types of all methods of its class, and Spark 4.3 does not ship all those of
   * SparkEnv. A method handle loads only its own.
   */
  static SparkConf executorConf() {
    try {
      MethodHandles.Lookup lookup = MethodHandles.publicLookup();
      MethodHandle get = lookup.findStatic(SparkEnv.class, "get", MethodType.methodType(SparkEnv.class));
      MethodHandle conf = lookup.findVirtual(SparkEnv.class, "conf", MethodType.methodType(SparkConf.class));
      return (SparkConf) MethodHandles.filterReturnValue(get, conf).invokeWithArguments(new ArrayList());
    } catch (Throwable error) {
      throw new IllegalStateException("The settings of the executor cannot be read", error);
    }
  }

  static class SparkAttempt implements Iterator, TaskCompletionListener {
    private final TaskContext context = TaskContext.get();
    private final String host = Utils.localHostName();
    private final SparkConf conf = executorConf();
    private final ArrayDeque output = new ArrayDeque();
    private final NodeTask task;
    private final Iterator input;
    private final HadoopFiles files;
    private final String node;
    private final Process process;
    private final Channel channel;
    private boolean hasStarted;
    private boolean isFinished;

    SparkAttempt(NodeTask task, Iterator input) throws IOException {
      this.task = task;
      this.input = input;
      files = new HadoopFiles(task.configuration.value());
      String usualNode = new File(task.driverNode).canExecute() ? task.driverNode : "node";
      node = conf.get("spark.quorate.node", usualNode);
      File bundle = new File(SparkFiles.get(task.bundle)).getAbsoluteFile();
      ProcessBuilder builder = new ProcessBuilder(new String[] {"/bin/sh", "-c", SCRIPT, "sh", node, bundle.getPath()});
      process = builder.directory(bundle.getParentFile()).redirectError(ProcessBuilder.Redirect.INHERIT).start();
      channel = new Channel(process.getInputStream(), process.getOutputStream());
    }

    public boolean hasNext() {
      while (output.isEmpty() && !isFinished) {
        context.killTaskIfInterrupted();
        try {
          answer(channel.read());
        } catch (IOException error) {
          throw new RuntimeException(describeExit(), error);
        }
      }
      return !output.isEmpty();
    }

    public Object next() {
      hasNext();
      return output.remove();
    }

    private void answer(List request) throws IOException {
      String operation = Channel.text(request, 0);
      if (operation.equals("fail")) throw new RuntimeException(Channel.text(request, 1));
      List response = Channel.listOf();
      hasStarted = true;
      if (operation.equals("start")) response = describeAttempt();
      else if (operation.equals("input")) response = nextBatch();
      else if (operation.equals("finish")) isFinished = true;
      else if (operation.equals("output")) {
        for (int at = 1; at < request.size(); at += 2)
          output.add(new Tuple2(Integer.valueOf(Channel.integer(request, at)), request.get(at + 1)));
      } else {
        try {
          response = files.answer(operation, request);
        } catch (Exception error) {
          channel.writeError(error);
          return;
        }
      }
      channel.write("ok", response);
    }

    private List describeAttempt() {
      String directory = new File(Utils.getLocalDir(conf)).getAbsolutePath();
      return Channel.listOf(task.settings, directory, host, context.partitionId(), context.attemptNumber() + 1);
    }

    /** An empty batch is the end of the input. */
    private List nextBatch() {
      List batch = new ArrayList();
      int bytes = 0;
      while (bytes < BATCH_BYTES && input.hasNext()) {
        byte[] record = (byte[]) input.next();
        batch.add(record);
        bytes += record.length;
      }
      return batch;
    }

    private String describeExit() {
      if (hasStarted) return "The task on " + host + " has lost its Node.js process or its input";
      return "The executor on " + host + " cannot run " + node
          + ": install Node.js 26 or later on its PATH, or name the program with --conf spark.quorate.node=PATH";
    }

    public void onTaskCompletion(TaskContext completed) {
      files.close();
      IOUtils.closeStream(process.getOutputStream());
    }
  }
}
