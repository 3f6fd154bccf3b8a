//! Compiles the device plugin, DRA, pod resources and pods gRPC APIs with protox, so that no protoc is needed.

/// Messages of an Allocate response. They derive serde traits because they are stored in pod checkpoints.
const CHECKPOINTED: [&str; 4] = ["ContainerAllocateResponse", "Mount", "DeviceSpec", "CdiDevice"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let root = "../../../proto";
    let files = [
        "deviceplugin/v1beta1/api.proto",
        "dra-health/v1alpha1/api.proto",
        "dra/v1/api.proto",
        "dra/v1beta1/api.proto",
    ];
    for file in files {
        println!("cargo:rerun-if-changed={root}/{file}");
    }
    let descriptors = protox::compile(files, [root])?;
    let mut builder = tonic_prost_build::configure().btree_map(".");
    for message in CHECKPOINTED {
        let derives = "#[derive(serde::Serialize, serde::Deserialize)]";
        builder = builder.type_attribute(format!(".v1beta1.{message}"), derives);
    }
    builder.compile_fds(descriptors)?;

    // These packages are named by their version alone, so each gets its own output directory.
    for (api, version) in [("podresources", "v1"), ("pods", "v1alpha1")] {
        let file = format!("{api}/{version}/api.proto");
        println!("cargo:rerun-if-changed={root}/{file}");
        let out = std::path::Path::new(&std::env::var("OUT_DIR")?).join(api);
        std::fs::create_dir_all(&out)?;
        tonic_prost_build::configure()
            .out_dir(out)
            .compile_fds(protox::compile([file], [root])?)?;
    }
    Ok(())
}
